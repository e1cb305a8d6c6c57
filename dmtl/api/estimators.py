"""Networks as scikit-learn estimators: arrays in, predictions out.

An estimator plans and runs as ``dmtl run`` does, with its arrays as the data. Under MPI each process keeps its rows.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Self

import numpy as np
from numpy.typing import ArrayLike, NDArray
from sklearn.base import BaseEstimator, ClassifierMixin, RegressorMixin
from sklearn.exceptions import ConvergenceWarning
from sklearn.metrics import accuracy_score, r2_score
from sklearn.utils.multiclass import check_classification_targets
from sklearn.utils.validation import check_is_fitted, validate_data

from dmtl.api._arrays import Arrays
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.experiment.config import Config, load
from dmtl.experiment.plan import Plan, plan
from dmtl.experiment.settings import gathered, overridden
from dmtl.experiment.specs import Given, make, make_screen
from dmtl.experiment.stages.data import NATURAL
from dmtl.experiment.stages.method import describe_unfinished
from dmtl.experiment.termination import describe_unsettled
from dmtl.results.model_file import model_of
from dmtl.results.trained import Trained, linear_form
from dmtl.runtime.backend import AgreedError, Backend
from dmtl.runtime.mpi.world import is_rank
from dmtl.runtime.observers import Outcome
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner

__all__ = ["MultiTaskClassifier", "MultiTaskRegressor"]

ONLY = "all"
"""name of the task of rows that have none"""


class _MultiTask(BaseEstimator):  # type: ignore[misc]
    """What both estimators have in common."""

    def __init__(
        self,
        algorithm: Any = "laplacian",
        *,
        topology: Any = "ring",
        screen: Any = "average",
        loss: Any = None,
        tune: str = "",
        rounds: int = 0,
        seed: int = 0,
        settings: Mapping[str, Any] | None = None,
    ) -> None:
        self.algorithm = algorithm
        self.topology = topology
        self.screen = screen
        self.loss = loss
        self.tune = tune
        self.rounds = rounds
        self.seed = seed
        self.settings = settings

    @property
    def coef_(self) -> NDArray[Any]:
        """Coefficients of linear models in the units of the data: (T, p), of classifiers (T, c, p), c = 1 for two."""
        return self._linear(0)

    @property
    def intercept_(self) -> NDArray[Any]:
        """Their intercepts: (T,), of classifiers (T, c)."""
        return self._linear(1)

    def _linear(self, part: int) -> NDArray[Any]:
        check_is_fitted(self)
        forms = [linear_form(self.network_.model(task)) for task in self.tasks_]
        found = np.array([form[part].T for form in forms if form])
        if len(found) < len(forms):
            raise AttributeError("only linear models have coef_ and intercept_. See network_.models.")
        return found if isinstance(self, ClassifierMixin) else found[:, 0]

    def _fit(self, data: Arrays) -> Self:
        """Run the network on these rows and keep its models."""
        runner, outcome = self._run_on_mpi(data) if self._is_rank() else _run(plan(self._config(data)))
        job, history = runner.job, outcome.history
        pairs = zip(runner.nodes, outcome.states, strict=True)
        models = {model.facts.label: model for pair in pairs if (model := model_of(job, *pair))}
        names = [name for name in history if name != "round"]
        rows = [
            {"task": label, "round": round, **{name: float(history[name][row, column]) for name in names}}
            for column, label in enumerate(models)
            for row, round in enumerate(history["round"].tolist())
        ]
        self.network_ = Trained.in_memory(models, rows)
        self.tasks_, self.n_iter_, self.history_ = np.array(self.network_.tasks), outcome.round, dict(history)
        outcome._replace(unsettled=outcome.unsettled or _unsettled(job, outcome)).warn(ConvergenceWarning)
        return self

    def _is_rank(self) -> bool:
        return is_rank(gathered(self.settings or {}).get("transport"))

    def _config(self, data: Arrays) -> Config:
        """Return the configuration of a run on these data."""
        own = {"algorithm": self.algorithm, "topology": self.topology, "screen": self.screen, "task": self.loss}
        own |= {"tune": self.tune, "rounds": self.rounds, "seed": self.seed, "partition": "natural", "test": 0.0}
        others = gathered(self.settings or {})
        if wrong := next((key for key in ("data", "shift") if key in others), ""):
            raise CompatibilityError(f"settings has {wrong!r}, and fit takes the rows as they are. Leave it out.")
        given = overridden(gathered(own), others | {"data": Given({"name": "arrays"}, data)})
        config = load(given)
        if len(data.tasks) > 1 or config.partition != NATURAL or self._is_rank():
            return config
        # There is nobody to learn with, but a wrong name should not wait for other data to show.
        make("algorithm", config.algorithm), make("topology", config.topology)
        make_screen([spec for spec in config.screen if spec != {"name": "auto"}] or [{"name": "average"}])
        return load(given | {"algorithm": "local", "topology": "complete", "screen": "average"})

    def _run_on_mpi(self, data: Arrays) -> tuple[Runner, Outcome]:
        """Run the ranks of this process in an MPI job."""
        from dmtl.runtime.mpi.backend import MpiBackend

        backend = MpiBackend(settings=gathered(self.settings or {}))
        try:
            return _run(backend.plan(lambda: self._config(data)), backend)
        except AgreedError as error:
            error.exit()

    def _names(self, tasks: ArrayLike | None, rows: int) -> NDArray[np.str_]:
        """Return the name of each row's task."""
        names = np.full(rows, ONLY) if tasks is None else np.asarray(tasks).astype(str)
        if (names == "").any():
            raise ConfigError(f"row {int(np.argmax(names == '')) + 1} has a task without a name. Give it one.")
        if names.shape != (rows,):
            raise ValueError(f"tasks has the shape {names.shape}, and X has {rows} rows. Give a task for each row.")
        return names

    def _by_task(self, x: Any, tasks: ArrayLike | None, predicted: Any) -> NDArray[Any]:
        """Return ``predicted(rows, task)`` for all rows, in their order."""
        check_is_fitted(self)
        rows = validate_data(self, x, reset=False)
        if tasks is None and len(self.tasks_) == 1:
            return np.asarray(predicted(rows, self.tasks_[0]))
        if tasks is None:
            raise ValueError(f"there are {len(self.tasks_)} tasks: {self.network_}. Name that of each row with tasks=.")
        names, found = self._names(tasks, len(rows)), None
        for name in dict.fromkeys(names.tolist()):
            part = np.asarray(predicted(rows[names == name], name))
            found = np.empty((len(rows), *part.shape[1:]), part.dtype) if found is None else found
            found[names == name] = part
        return np.empty(0) if found is None else found


class MultiTaskRegressor(RegressorMixin, _MultiTask):  # type: ignore[misc]
    """Related regression problems, each of which is a rank of a network and learns with its neighbours.

    ``algorithm``, ``topology``, ``screen`` and ``loss`` (the task of ``dmtl run``) are objects, or text as on the
    command line; the nodes of a graph of networkx may be the names of the tasks. ``tune`` chooses settings on held-out
    rows, ``"auto"`` those that matter. ``rounds`` 0 goes on until the models have settled. ``settings`` are other
    options of a run, as ``{"byzantine": 1, "attack": "alie"}``; files are written only with ``out`` or ``name``.
    ``fit`` issues the warnings of the run, and a ``ConvergenceWarning`` if the models have not settled.

    Attributes: ``tasks_`` (T,) names of the tasks; ``coef_`` and ``intercept_``; ``n_iter_`` the rounds of the run;
    ``history_`` its learning curves, as ``Result.history``; ``network_`` a ``dmtl.Trained`` with the models.
    """

    def fit(self, X: ArrayLike, y: ArrayLike, tasks: ArrayLike | None = None) -> Self:
        """Learn from rows ``X`` (m, p) and targets ``y`` (m,), ``tasks`` (m,) being the task of each row."""
        x, target = validate_data(self, X, y, y_numeric=True, ensure_min_samples=2)
        return self._fit(Arrays(x, target, self._names(tasks, len(x)), classify=False))

    def predict(self, X: ArrayLike, tasks: ArrayLike | None = None) -> NDArray[Any]:
        """Return predictions (m,) for rows ``X`` (m, p) of these ``tasks`` (m,)."""
        return self._by_task(X, tasks, lambda rows, task: self.network_.predict(rows, task))

    def score(self, X: ArrayLike, y: ArrayLike, tasks: ArrayLike | None = None, sample_weight: Any = None) -> float:
        """Return the coefficient of determination, over all rows."""
        return float(r2_score(y, self.predict(X, tasks), sample_weight=sample_weight))


class MultiTaskClassifier(ClassifierMixin, _MultiTask):  # type: ignore[misc]
    """Related classification problems with the same classes; see ``MultiTaskRegressor``.

    Attributes: ``classes_`` (c,) the classes, and those of ``MultiTaskRegressor``.
    """

    def fit(self, X: ArrayLike, y: ArrayLike, tasks: ArrayLike | None = None) -> Self:
        """Learn from rows ``X`` (m, p) and labels ``y`` (m,), ``tasks`` (m,) being the task of each row."""
        x, target = validate_data(self, X, y, ensure_min_samples=2)
        check_classification_targets(target)
        data = Arrays(x, target, self._names(tasks, len(x)), classify=True)
        self._fit(data)
        self.classes_ = data.classes
        return self

    def predict(self, X: ArrayLike, tasks: ArrayLike | None = None) -> NDArray[Any]:
        """Return the most likely class (m,) of rows ``X`` (m, p) of these ``tasks`` (m,)."""
        check_is_fitted(self)
        found: NDArray[Any] = self.classes_[self.predict_proba(X, tasks).argmax(axis=1)]
        return found

    def predict_proba(self, X: ArrayLike, tasks: ArrayLike | None = None) -> NDArray[Any]:
        """Return the probability (m, c) of each class."""
        return self._by_task(X, tasks, lambda rows, task: self.network_.probabilities(rows, task))

    def score(self, X: ArrayLike, y: ArrayLike, tasks: ArrayLike | None = None, sample_weight: Any = None) -> float:
        """Return the share of right classes, over all rows."""
        return float(accuracy_score(y, self.predict(X, tasks), sample_weight=sample_weight))


def _run(job: Plan, backend: Backend | None = None) -> tuple[Runner, Outcome]:
    files = RunFiles(job) if job.config.out or job.config.name != Config().name else None
    runner = Runner(job, backend, files=files, history=True)
    return runner, runner.run()


def _unsettled(job: Plan, outcome: Outcome) -> str:
    """Return a warning if the rounds that the user has given were too few; else nothing."""
    config, history = job.config, outcome.history
    if job.method.planned_rounds:
        return describe_unfinished(job.method, config)
    if config.stop or config.stream or config.tune or job.last_third or outcome.reason != "rounds":
        return ""  # the run has judged that itself, or its losses are not comparable
    before = int(np.searchsorted(history["round"], 2 * config.rounds // 3, side="right")) - 1
    losses = zip(job.held, history["loss"][[0, before, -1]].T.tolist(), strict=True)
    return describe_unsettled(config.rounds, [own for rank, own in losses if rank not in job.byzantine])
