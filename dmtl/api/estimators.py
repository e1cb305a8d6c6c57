"""Estimators for scikit-learn that fit one model per task.

An estimator plans and runs as ``dmtl run`` does, with its rows as the data. Under MPI each process keeps its rows.
"""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from typing import Any, Self

import numpy as np
from numpy.typing import ArrayLike, NDArray
from sklearn.base import BaseEstimator, ClassifierMixin, RegressorMixin
from sklearn.exceptions import ConvergenceWarning, UndefinedMetricWarning
from sklearn.metrics import accuracy_score, r2_score
from sklearn.utils import Tags, check_array, check_consistent_length, check_X_y
from sklearn.utils.multiclass import check_classification_targets
from sklearn.utils.validation import check_is_fitted, validate_data

from dmtl.algorithms.wrappers._search_record import list_searches, parse_chosen_settings
from dmtl.api._arrays import Arrays, TargetColumns
from dmtl.api._estimator_input import Features, check_cell_sizes, read_features, read_task_names, split_task_column
from dmtl.api._history import list_evaluations
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.data.tables.table import Text
from dmtl.inputs.advice import use_entry_point
from dmtl.mpi.launchers import is_child_of_rank
from dmtl.mpi.threads import limit_threads_of_rank
from dmtl.mpi.world import is_rank
from dmtl.planner.choices.inferences import log_inferences
from dmtl.planner.choices.method import describe_unfinished
from dmtl.planner.choices.rank_order import can_name_nodes
from dmtl.planner.common.privacy_budget import has_epsilon
from dmtl.planner.common.termination import describe_unconverged, is_late_enough
from dmtl.planner.plan import Plan, plan_for_runner
from dmtl.planner.screening.budget import fill_budgets
from dmtl.planner.stages.data import NATURAL
from dmtl.results.models.extrapolation import describe_extrapolation
from dmtl.results.models.model_file import extract_model
from dmtl.results.models.new_rows import encode_frame_rows, group_rows_by_task, match_task_spellings
from dmtl.results.models.trained import Trained, compute_linear_form, get_model_choice
from dmtl.results.recorder import has_unbounded_attack
from dmtl.runtime.backend import AgreedError, Backend
from dmtl.runtime.observers import Outcome, issue_warnings
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner
from dmtl.settings.config import Config, parse_config
from dmtl.settings.settings import apply_overrides, merge_options
from dmtl.settings.specs import Given, make_from_spec, make_screen

SINGLE_TASK_NAME = "all"
"""The name of the single task, if no tasks are given."""
_WORKER_WARNING = (
    "this fit runs in a worker process of an MPI rank, which has no neighbours, so its single task learns alone, and "
    "its scores are not those of the given algorithm. Give n_jobs=1."
)
_SINGLE_TASK_NOTE = "the rows are those of a single task, which learns alone whatever the algorithm."


class _MultiTask(BaseEstimator):  # type: ignore[misc]
    """The base class of the multi-task regressor and classifier."""

    # These defaults serve pickles from releases that lacked the parameters.
    task: str | int | None = None
    features: Any = None
    personalise: bool | None = None
    _has_target_columns = False

    def __init__(
        self,
        algorithm: Any = None,
        *,
        topology: Any = None,
        screen: Any = None,
        loss: Any = None,
        tune: str = "",
        rounds: int = 0,
        seed: int = 0,
        settings: Mapping[str, Any] | None = None,
        task: str | int | None = None,
        features: Any = None,
        personalise: bool | None = None,
    ) -> None:
        self.algorithm = algorithm
        self.topology = topology
        self.screen = screen
        self.loss = loss
        self.tune = tune
        self.rounds = rounds
        self.seed = seed
        self.settings = settings
        self.task = task
        self.features = features
        self.personalise = personalise

    def __sklearn_tags__(self) -> Tags:
        tags = super().__sklearn_tags__()
        tags.input_tags.allow_nan = True
        tags.input_tags.sparse = True
        tags.target_tags.multi_output = isinstance(self, RegressorMixin)
        return tags

    @property
    def coef_(self) -> NDArray[Any]:
        """The coefficients of linear models, in the units of the data."""
        return self._stack_linear_forms(0)

    @property
    def intercept_(self) -> NDArray[Any]:
        """The intercepts of linear models, in the units of the data."""
        return self._stack_linear_forms(1)

    @property
    def coef_names_(self) -> NDArray[Any]:
        """The names of the features along the last axis of ``coef_``."""
        check_is_fitted(self)
        return np.array(self.network_.features, dtype=object)

    def _stack_linear_forms(self, part: int) -> NDArray[Any]:
        """Return the slopes (``part`` 0) or the intercepts (1) of all tasks."""
        check_is_fitted(self)
        forms = [compute_linear_form(self.network_.model(task)) for task in self.tasks_]
        coefficients = np.array([form[part].T for form in forms if form])
        if len(coefficients) < len(forms):
            raise AttributeError("only linear models have coef_ and intercept_. See network_.models.")
        return coefficients if isinstance(self, ClassifierMixin) else coefficients[:, 0]

    def _read_rows(self, x: Any, tasks: ArrayLike | None, reset: bool) -> tuple[Features, NDArray[np.str_] | None]:
        """Return the features and the name of each row's task, or None if nothing names the tasks.

        With ``reset`` the number and names of the columns are stored, and otherwise they are checked against those of
        ``fit``.
        """
        feature_columns = x
        if self.task is not None:
            if tasks is not None:
                raise ConfigError(f"the column {self.task!r} names the tasks, and tasks= does too. Give only one.")
            feature_columns, tasks = split_task_column(x, self.task)
        features = read_features(feature_columns, self)
        validate_data(self, x, reset=reset, skip_check_array=True)
        return features, None if tasks is None else read_task_names(tasks, features.rows)

    def _read_training_data(self, x: Any, y: ArrayLike, tasks: ArrayLike | None) -> Arrays:
        """Validate the arguments of ``fit``, and return them as the data source of a run."""
        classify = isinstance(self, ClassifierMixin)
        features, row_tasks = self._read_rows(x, tasks, reset=True)
        shape = np.shape(y) if hasattr(y, "shape") else np.asarray(y).shape
        if not classify and len(shape) == 2 and shape[1] > 1:
            if row_tasks is not None:
                raise ConfigError(
                    f"y has {shape[1]} columns, which are the tasks, and the rows have tasks too. Give one column of y."
                )
            matrix = check_array(
                y, dtype=np.float64, ensure_all_finite="allow-nan", ensure_min_samples=2, input_name="y"
            )
            check_cell_sizes(matrix, y, "y")
            return TargetColumns(features, matrix, [*map(str, getattr(y, "columns", range(shape[1])))])
        placeholder = np.zeros((features.rows, 1))  # X is checked already, and may hold text.
        _, targets = check_X_y(placeholder, y, y_numeric=not classify, ensure_min_samples=2, estimator=self)
        if classify:
            check_classification_targets(targets)
        else:
            check_cell_sizes(targets, y, "y")
        return Arrays(
            features, targets, np.full(features.rows, SINGLE_TASK_NAME) if row_tasks is None else row_tasks, classify
        )

    @use_entry_point("frame")
    @limit_threads_of_rank()
    def _fit(self, data: Arrays) -> None:
        """Train the network of tasks on these rows, and set the fitted attributes."""
        runner, outcome = (
            self._run_on_mpi(data) if self._is_rank() else _run_plan(plan_for_runner(self._configure(data)))
        )
        plan = runner.plan
        rank_models = (
            extract_model(plan, node, state) for node, state in zip(runner.nodes, outcome.states, strict=True)
        )
        models = {model.facts.label: model for model in rank_models if model}
        self.network_ = Trained.in_memory(models, list_evaluations(outcome.history, models))
        self.tasks_ = np.array(self.network_.tasks)
        self._has_target_columns = isinstance(data, TargetColumns)
        if self._has_target_columns:  # A graph with names may have put the ranks in another order.
            self.tasks_ = np.array([task for task in data.tasks if task in models])
        self.best_params_ = parse_chosen_settings(list_searches(runner.nodes[0].algorithm, outcome.states[0].model))
        self.n_iter_ = outcome.round
        self.history_ = dict(outcome.history)
        # Plain strings, so that a pickle does not name the private class of texts with advice.
        self.notes_ = tuple(map(str, (*plan.pool.notes, *plan.notes)))
        if plan.topology.size == 1:
            self.notes_ += (_SINGLE_TASK_NOTE,)
        convergence_warning = outcome.unconverged or _describe_too_few_rounds(plan, outcome)
        outcome._replace(unconverged=convergence_warning).warn(ConvergenceWarning)

    def _is_rank(self) -> bool:
        """Return whether this process runs as a rank of an MPI job."""
        return is_rank(merge_options(self.settings or {}).get("transport"))

    def _configure(self, data: Arrays) -> Config:
        """Return the configuration of a run on these data.

        Outside MPI, a single task with the natural partition learns alone, whatever method is given.
        """
        parameters = {
            "algorithm": self.algorithm,
            "topology": self.topology,
            "screen": self.screen,
            "task": self.loss,
            "features": self.features,
            "personalise": self.personalise,
            "tune": self.tune,
            "rounds": self.rounds,
            "seed": self.seed,
            "partition": "natural",
            "test": 0.0,
        }
        overrides = merge_options(self.settings or {})
        for key in ("data", "shift"):
            if key in overrides:
                raise CompatibilityError(f"settings has {key!r}, and fit takes the rows as they are. Leave it out.")
        source = {"name": "arrays", "task": self.task} if isinstance(self.task, str) else {"name": "arrays"}
        settings = apply_overrides(merge_options(parameters), overrides | {"data": Given(source, data)})
        config = parse_config(settings)
        if config.rank_order == "auto" and can_name_nodes(config.topology):
            config = parse_config(
                settings | {"rank_order": "nodes"}
            )  # Programs rely on this order of the rows of coef_.
        if len(data.tasks) > 1 or config.partition != NATURAL or self._is_rank():
            return config
        if config.algorithm["name"] != "local" and is_child_of_rank():
            issue_warnings([_WORKER_WARNING])
        # A single task learns alone. The components are still built, so that a wrong name raises an error now.
        make_from_spec("algorithm", config.algorithm)
        make_from_spec("topology", config.topology)
        make_screen(fill_budgets([{"name": "average"} if spec == {"name": "auto"} else spec for spec in config.screen]))
        return parse_config(
            settings | {"algorithm": "local", "topology": "complete", "screen": "average", "personalise": None}
        )

    def _run_on_mpi(self, data: Arrays) -> tuple[Runner, Outcome]:
        """Run the ranks of this process in an MPI job."""
        from dmtl.mpi.backend import MpiBackend

        backend = MpiBackend(settings=merge_options(self.settings or {}))
        try:
            return _run_plan(backend.plan_together(lambda: self._configure(data)), backend)
        except AgreedError as error:
            error.exit()

    @use_entry_point("frame")
    def _compute_outputs(self, x: Any, tasks: ArrayLike | None) -> NDArray[Any]:
        """Return the predicted numbers (m,) or the probabilities of the classes (m, c)."""
        check_is_fitted(self)
        features, row_tasks = self._read_rows(x, tasks, reset=False)
        if row_tasks is None:
            if len(self.tasks_) > 1:
                raise ValueError(
                    f"there are {len(self.tasks_)} tasks: {self.network_}. Name that of each row with tasks=, or "
                    f"make it a column of X and give the estimator task=COLUMN, which scikit-learn's tools need."
                )
            row_tasks = np.full(features.rows, self.tasks_[0])
        if features.numbers is None or self.network_.facts.schema:
            rows, _, notes = encode_frame_rows(self.network_.facts, features.to_pandas())
            issue_warnings(notes)
        else:
            rows = features.numbers
        rows = rows.astype(np.float64) if hasattr(rows, "tocsr") else np.asarray(rows, np.float64)
        task_column = match_task_spellings(self.network_.tasks, Text.from_column(row_tasks))
        task_rows = group_rows_by_task(task_column)
        outputs = self.network_.outputs(rows, task_rows, lambda row: f"row {row + 1}")
        issue_warnings(describe_extrapolation(self.network_.model, rows, task_rows))
        issue_warnings(get_model_choice(self.network_).describe_new(task_column.values))
        return outputs


class MultiTaskRegressor(RegressorMixin, _MultiTask):  # type: ignore[misc]
    """Fit one regression model per task, sharing information between the tasks.

    Each task is a rank of a network and exchanges messages with its neighbours. Name the column that holds the tasks
    with ``task``, or pass each row's task to ``fit`` and ``predict``. If all tasks have the same rows, give a matrix
    ``y`` with a column for each, as for scikit-learn's ``MultiTaskLasso``.

    Parameters
    ----------
    algorithm : str or Method, optional
        The multi-task method, as an object or as on the command line. By default dmtl chooses a defended one that
        learns how related the tasks are. With ``"auto"``, tasks may also share summaries of their rows.
    topology : str, networkx.Graph or GraphGenerator, optional
        The graph along which tasks exchange messages. The nodes of a networkx graph may be the names of the tasks.
        By default each of n tasks has 2 ceil(log2 n) random neighbours, or all other tasks.
    screen : str or Screen, optional
        The rule that aggregates the neighbours' messages, such as ``"median"`` against Byzantine ranks.
    loss : str or TaskSettings, optional
        The loss, such as ``"poisson"`` or ``"mlp"``. The default is least squares.
    tune : str, default=""
        Hyperparameters to choose on held-out rows, such as ``"l2"``; ``"auto"`` chooses those that matter.
    rounds : int, default=0
        Communication rounds. With 0, run until convergence.
    seed : int, default=0
        The seed of all random draws: graphs, held-out rows, mini-batches and feature maps.
    settings : mapping, optional
        Further options of ``dmtl run``, such as ``{"byzantine": 1, "attack": "alie"}``. Files are written only with
        ``"out"`` or ``"name"``.
    task : str or int, optional
        The name or position of the column of ``X`` that holds each row's task. It is not a feature. Scorers,
        ``cross_val_predict`` and ``permutation_importance`` need it, since they pass only ``X`` to ``predict``.
    features : str or FeatureMap, optional
        A map of the features for nonlinear models, such as ``"auto"`` or ``"rbf"``.
    personalise : bool, optional
        Whether each rank finishes by weighing its neighbours' models against learning alone, on its own rows. By
        default it does with ``screen="auto"``, for linear tasks, except for identical classification tasks.

    Attributes
    ----------
    coef_ : ndarray of shape (n_tasks, n_features)
        The coefficients in the units of the data. Only linear models have them.
    intercept_ : ndarray of shape (n_tasks,)
        The intercepts of linear models.
    coef_names_ : ndarray of shape (n_features,)
        The features of the coefficients. A column of text gives one per category, such as ``"ward=inner"``.
    tasks_ : ndarray of shape (n_tasks,)
        The names of the tasks. Under MPI, they are the tasks of this process.
    network_ : Trained
        The models of all tasks.
    notes_ : tuple of str
        How the columns were read, and the choices that dmtl has made.
    best_params_ : dict
        The values that `tune` has chosen, such as ``{"strength": "20%", "l2": 0.01}``; empty without it. Where ranks
        choose for themselves, it is the choice of the first rank.
    n_iter_ : int
        The number of communication rounds.
    history_ : dict of ndarray
        Learning curves: ``"round"`` of shape (n_evaluations,), ``"loss"`` of shape (n_evaluations, n_tasks).
    n_features_in_ : int
        The number of columns of ``X``, including the column of tasks.
    feature_names_in_ : ndarray of shape (n_features_in_,)
        The names of these columns, if ``X`` was a data frame.

    See Also
    --------
    MultiTaskClassifier : The corresponding estimator for classification.

    Notes
    -----
    With a matrix ``y`` under ``mpirun``, all processes pass the same ``X`` and ``y``, and each predicts the columns in
    its ``tasks_``.

    Examples
    --------
    >>> import numpy as np
    >>> import pandas as pd
    >>> from dmtl import MultiTaskRegressor
    >>> rng = np.random.default_rng(0)
    >>> X = pd.DataFrame({"site": ["north", "south", "west"] * 30, "dose": rng.uniform(0, 10, 90)})
    >>> y = X["site"].map({"north": 5, "south": 10, "west": 20}) + 2 * X["dose"] + rng.normal(0, 0.3, 90)
    >>> model = MultiTaskRegressor(task="site").fit(X, y)
    >>> model.coef_.round()
    array([[2.],
           [2.],
           [2.]])
    >>> model.predict(pd.DataFrame({"site": ["north", "west"], "dose": [5, 5]})).round()
    array([15., 30.])
    """

    def fit(self, X: ArrayLike, y: ArrayLike, tasks: ArrayLike | None = None) -> Self:
        """Fit a model for each task.

        Parameters
        ----------
        X : array-like, sparse matrix or data frame of shape (n_rows, n_columns)
            The training rows. Text columns of a pandas or polars frame are categories. A missing value is replaced
            by a mean of the training rows.
        y : array-like of shape (n_rows,) or (n_rows, n_tasks)
            The targets. Several columns are tasks on the same rows, and NaN leaves a row out of one of them.
        tasks : array-like of shape (n_rows,), optional
            The task of each row, unless the parameter ``task`` names a column or there is only one task.

        Returns
        -------
        self
            The fitted estimator.

        Raises
        ------
        ValueError
            If a row lacks its task or target, a column cannot be read, or the parameters do not go together.

        Warns
        -----
        ConvergenceWarning
            If the models have not converged.
        """
        self._fit(self._read_training_data(X, y, tasks))
        return self

    def predict(self, X: ArrayLike, tasks: ArrayLike | None = None) -> NDArray[Any]:
        """Predict each row with the model of its task.

        Parameters
        ----------
        X : array-like, sparse matrix or data frame of shape (n_rows, n_columns)
            The rows, with the columns that ``fit`` was given.
        tasks : array-like of shape (n_rows,), optional
            The task of each row, unless the parameter ``task`` names a column or there is only one task.

        Returns
        -------
        ndarray of shape (n_rows,) or (n_rows, n_tasks)
            The predictions, in the units of the targets. After a matrix ``y`` they have a column for each of
            ``tasks_``, unless `tasks` is given.
        """
        if self._has_target_columns and tasks is None:
            rows = read_features(X, self).rows
            return np.column_stack([self._compute_outputs(X, np.full(rows, task)) for task in self.tasks_])
        return self._compute_outputs(X, tasks)

    def score(self, X: ArrayLike, y: ArrayLike, tasks: ArrayLike | None = None, sample_weight: Any = None) -> float:
        """Return the coefficient of determination over all rows.

        Parameters
        ----------
        X : array-like, sparse matrix or data frame of shape (n_rows, n_columns)
            The rows, with the columns that ``fit`` was given.
        y : array-like of shape (n_rows,) or (n_rows, n_tasks)
            The true targets. The score of several columns is the mean of theirs. As in ``fit``, a row with NaN in a
            column is left out of that column alone. A column with fewer than two targets has no score.
        tasks : array-like of shape (n_rows,), optional
            The task of each row, unless the parameter ``task`` names a column or there is only one task.
        sample_weight : array-like of shape (n_rows,), optional
            The weight of each row.

        Returns
        -------
        float
            R^2, which is 1 for perfect predictions.
        """
        predictions = self.predict(X, tasks)
        if predictions.ndim == 1:
            return float(r2_score(y, predictions, sample_weight=sample_weight))
        return _score_columns(y, predictions, sample_weight)


class MultiTaskClassifier(ClassifierMixin, _MultiTask):  # type: ignore[misc]
    """Fit one classifier per task, sharing information between the tasks.

    All tasks have the same classes, though a task may lack rows of some. Name the column that holds the tasks with
    ``task``, or pass each row's task to ``fit`` and ``predict``.

    Parameters
    ----------
    algorithm : str or Method, optional
        The multi-task method, as an object or as on the command line. By default dmtl chooses a defended one that
        learns how related the tasks are. With ``"auto"``, tasks may also share summaries of their rows.
    topology : str, networkx.Graph or GraphGenerator, optional
        The graph along which tasks exchange messages. The nodes of a networkx graph may be the names of the tasks.
        By default each of n tasks has 2 ceil(log2 n) random neighbours, or all other tasks.
    screen : str or Screen, optional
        The rule that aggregates the neighbours' messages, such as ``"median"`` against Byzantine ranks.
    loss : str or TaskSettings, optional
        The loss, such as ``"hinge"`` or ``"mlp"``. The default is logistic for two classes and softmax for more.
    tune : str, default=""
        Hyperparameters to choose on held-out rows, such as ``"l2"``; ``"auto"`` chooses those that matter.
    rounds : int, default=0
        Communication rounds. With 0, run until convergence.
    seed : int, default=0
        The seed of all random draws: graphs, held-out rows, mini-batches and feature maps.
    settings : mapping, optional
        Further options of ``dmtl run``, such as ``{"byzantine": 1, "attack": "alie"}``. Files are written only with
        ``"out"`` or ``"name"``.
    task : str or int, optional
        The name or position of the column of ``X`` that holds each row's task. It is not a feature. Scorers,
        ``cross_val_predict`` and ``permutation_importance`` need it, since they pass only ``X`` to ``predict``.
    features : str or FeatureMap, optional
        A map of the features for nonlinear models, such as ``"auto"`` or ``"rbf"``.
    personalise : bool, optional
        Whether each rank finishes by weighing its neighbours' models against learning alone, on its own rows. By
        default it does with ``screen="auto"``, for linear tasks, except for identical classification tasks.

    Attributes
    ----------
    classes_ : ndarray of shape (n_classes,)
        The sorted classes. Under MPI, those of all processes.
    coef_ : ndarray of shape (n_tasks, n_classes, n_features)
        The coefficients in the units of the data; two classes have one row per task. Only linear models have them.
    intercept_ : ndarray of shape (n_tasks, n_classes)
        The intercepts of linear models; two classes have one per task.
    coef_names_ : ndarray of shape (n_features,)
        The features of the coefficients. A column of text gives one per category, such as ``"ward=inner"``.
    tasks_ : ndarray of shape (n_tasks,)
        The names of the tasks. Under MPI, they are the tasks of this process.
    network_ : Trained
        The models of all tasks.
    notes_ : tuple of str
        How the columns were read, and the choices that dmtl has made.
    best_params_ : dict
        The values that `tune` has chosen, such as ``{"strength": "20%", "l2": 0.01}``; empty without it. Where ranks
        choose for themselves, it is the choice of the first rank.
    n_iter_ : int
        The number of communication rounds.
    history_ : dict of ndarray
        Learning curves: ``"round"`` of shape (n_evaluations,), ``"loss"`` of shape (n_evaluations, n_tasks).
    n_features_in_ : int
        The number of columns of ``X``, including the column of tasks.
    feature_names_in_ : ndarray of shape (n_features_in_,)
        The names of these columns, if ``X`` was a data frame.

    See Also
    --------
    MultiTaskRegressor : The corresponding estimator for regression.

    Examples
    --------
    >>> import numpy as np
    >>> import pandas as pd
    >>> from dmtl import MultiTaskClassifier
    >>> rng = np.random.default_rng(0)
    >>> X = pd.DataFrame({"site": ["north", "south", "west"] * 50, "age": rng.uniform(20, 80, 150)})
    >>> y = np.where(X["age"] + rng.normal(0, 10, 150) > 50, "ill", "well")
    >>> model = MultiTaskClassifier(task="site").fit(X, y)
    >>> model.predict(pd.DataFrame({"site": ["north", "west"], "age": [25, 75]})).tolist()
    ['well', 'ill']
    """

    def fit(self, X: ArrayLike, y: ArrayLike, tasks: ArrayLike | None = None) -> Self:
        """Fit a model for each task.

        Parameters
        ----------
        X : array-like, sparse matrix or data frame of shape (n_rows, n_columns)
            The training rows. Text columns of a pandas or polars frame are categories. A missing value is replaced
            by a mean of the training rows.
        y : array-like of shape (n_rows,)
            The class of each row.
        tasks : array-like of shape (n_rows,), optional
            The task of each row, unless the parameter ``task`` names a column or there is only one task.

        Returns
        -------
        self
            The fitted estimator.

        Raises
        ------
        ValueError
            If a row lacks its task or target, a column cannot be read, or the parameters do not go together.

        Warns
        -----
        ConvergenceWarning
            If the models have not converged.
        """
        data = self._read_training_data(X, y, tasks)
        self._fit(data)
        self.classes_ = data.classes
        return self

    def predict(self, X: ArrayLike, tasks: ArrayLike | None = None) -> NDArray[Any]:
        """Predict the most probable class of each row with the model of its task.

        Parameters
        ----------
        X : array-like, sparse matrix or data frame of shape (n_rows, n_columns)
            The rows, with the columns that ``fit`` was given.
        tasks : array-like of shape (n_rows,), optional
            The task of each row, unless the parameter ``task`` names a column or there is only one task.

        Returns
        -------
        ndarray of shape (n_rows,)
            Elements of ``classes_``.
        """
        indices = self.predict_proba(X, tasks).argmax(axis=1)
        labels: NDArray[Any] = self.classes_[indices]
        return labels

    def predict_proba(self, X: ArrayLike, tasks: ArrayLike | None = None) -> NDArray[Any]:
        """Predict the probability of each class.

        Parameters
        ----------
        X : array-like, sparse matrix or data frame of shape (n_rows, n_columns)
            The rows, with the columns that ``fit`` was given.
        tasks : array-like of shape (n_rows,), optional
            The task of each row, unless the parameter ``task`` names a column or there is only one task.

        Returns
        -------
        ndarray of shape (n_rows, n_classes)
            The probabilities in the order of ``classes_``; 0 and 1 if the loss gives none.
        """
        return self._compute_outputs(X, tasks)

    def score(self, X: ArrayLike, y: ArrayLike, tasks: ArrayLike | None = None, sample_weight: Any = None) -> float:
        """Return the accuracy over all rows.

        Parameters
        ----------
        X : array-like, sparse matrix or data frame of shape (n_rows, n_columns)
            The rows, with the columns that ``fit`` was given.
        y : array-like of shape (n_rows,)
            The true classes.
        tasks : array-like of shape (n_rows,), optional
            The task of each row, unless the parameter ``task`` names a column or there is only one task.
        sample_weight : array-like of shape (n_rows,), optional
            The weight of each row.

        Returns
        -------
        float
            The share of rows whose class is predicted correctly.
        """
        return float(accuracy_score(y, self.predict(X, tasks), sample_weight=sample_weight))


def _score_columns(y: ArrayLike, predictions: NDArray[Any], sample_weight: Any) -> float:
    """Return the mean R^2 of the columns of ``y``, each on the rows in which it is not NaN."""
    targets = check_array(y, ensure_all_finite="allow-nan", ensure_2d=False, input_name="y")
    if targets.shape != predictions.shape:
        raise ConfigError(
            f"y has the shape {targets.shape}, and the predictions have {predictions.shape}. "
            "Give a target for each row and task, with NaN where there is none."
        )
    check_consistent_length(targets, sample_weight)
    weights = np.ones(len(targets)) if sample_weight is None else np.asarray(sample_weight)
    scores = []
    for column, column_predictions in zip(targets.T, predictions.T, strict=True):
        is_known = ~np.isnan(column)
        if is_known.sum() > 1 and weights[is_known].any():
            scores.append(r2_score(column[is_known], column_predictions[is_known], sample_weight=weights[is_known]))
    if not scores:
        warnings.warn(
            "R^2 is not defined, because no column of y has two targets.", UndefinedMetricWarning, stacklevel=3
        )
        return float("nan")
    return float(np.mean(scores))


def _run_plan(plan: Plan, backend: Backend | None = None) -> tuple[Runner, Outcome]:
    """Run a plan, and return its runner and outcome. Files are written only with the setting ``out`` or ``name``."""
    files = RunFiles(plan) if plan.config.out or plan.config.name != Config().name else None
    runner = Runner(plan, backend, files=files, history=True)
    log_inferences(plan.inferences if runner.backend.first else ())
    return runner, runner.run()


def _describe_too_few_rounds(plan: Plan, outcome: Outcome) -> str:
    """Return a warning if the rounds that the user has given were too few, and otherwise an empty string."""
    config = plan.config
    if plan.method.planned_rounds:
        return describe_unfinished(plan.method, config)
    has_other_losses = config.stream or config.tune or config.personalise
    if config.stop or has_other_losses or plan.last_third or outcome.reason != "rounds":
        return ""  # The run has judged its convergence itself, or its losses are not comparable.
    two_thirds_index = int(np.searchsorted(outcome.history["round"], 2 * config.rounds // 3, side="right")) - 1
    if not is_late_enough(outcome.history["round"][two_thirds_index], config.rounds):
        return ""
    losses = zip(plan.held, outcome.history["loss"][[0, two_thirds_index, -1]].T.tolist(), strict=True)
    honest_losses = [curve for rank, curve in losses if rank not in plan.byzantine]
    return describe_unconverged(
        config.rounds, honest_losses, bool(plan.byzantine), has_unbounded_attack(plan), has_epsilon(config.algorithm)
    )
