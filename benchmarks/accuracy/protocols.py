"""Five data sets of the multi-task literature: alone, by default, tuned, and by a central reference.

    python benchmarks/accuracy/protocols.py [--data FOLDER] [--sets school survey] [--splits 10]

It needs 'dmtl fetch school computer-survey landmine'. further.md lists the files in FOLDER, and explains the table.
"""

from __future__ import annotations

import sys
import warnings
from pathlib import Path
from typing import Any, NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import numpy as np
from scipy import sparse
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.metrics import roc_auc_score
from sklearn.model_selection import GridSearchCV, KFold
from sklearn.preprocessing import StandardScaler

import dmtl
from benchmarks.harness import parser, require_data, say
from dmtl.experiment.registry import find


class Protocol(NamedTuple):
    """How a data set is measured."""

    source: str
    """The name of a set of dmtl, or a file in the folder."""
    measure: str
    method: str
    loss: str
    splits: int


SETS = {
    "school": Protocol("school", "% explained", "trace-norm", "least-squares", 2),
    "survey": Protocol("computer-survey", "RMSE", "trace-norm", "least-squares", 2),
    "landmine": Protocol("landmine", "AUC, %", "mean-regularised", "logistic", 2),
    "vehicle": Protocol("vehicle/vehicle.npz", "% error", "mocha:relations=learned", "hinge", 2),
    "har": Protocol("har/har_features561.npz", "% error", "mocha:relations=learned", "hinge", 1),
}
SITTING = 3


def read_arrays(source: str, folder: Path | None) -> Any:
    """Return the arrays X, y and task of a set, and the standard splits of School if the folder has them."""
    if source.endswith(".npz"):
        return np.load(folder / source)
    pool = find("data", source)().load(0, 0)
    arrays = {"X": pool.x, "y": pool.y, "task": pool.task}
    if source == "school" and folder and (path := folder / "school" / "school.npz").is_file():
        arrays["split_train"] = np.load(path)["split_train"]
    return arrays


def read_rows(name: str, folder: Path | None, split: int) -> tuple[Any, Any, Any, Any]:
    """Return features, targets, tasks in ascending order, and which rows are for training."""
    file = read_arrays(SETS[name].source, folder)
    rng = np.random.default_rng([1, split])
    if name == "survey":
        products = np.concatenate([[*rng.choice(16, 8, replace=False), *range(16, 20)] for _ in range(180)])
        tasks = np.arange(180).repeat(12)
        return file["X"][products, 1:], file["y"][20 * tasks + products], tasks, products < 16
    order = file["task"].argsort(kind="stable")
    _, tasks, counts = np.unique(file["task"][order], return_inverse=True, return_counts=True)
    share = 0.2 if name == "landmine" else 0.75
    is_training = np.concatenate([rng.permutation(count) < round(share * count) for count in counts])
    if split < len(file.get("split_train", ())):
        is_training = file["split_train"][split, order]
    x = file["X"][order].astype(float)
    y = file["y"][order]
    if name == "school":
        return x[:, :27], 1.0 * y, tasks, is_training
    return x, 1 * (y == (SITTING if name == "har" else 1)), tasks, is_training


def score(name: str, y: Any, scores: Any, tasks: Any) -> float:
    """Return the set's measure of these linear scores."""
    pairs = [(y[tasks == task], scores[tasks == task]) for task in np.unique(tasks)]
    if name == "school":
        return 100 - 100 * np.square(y - scores).sum() / sum(len(true) * true.var() for true, _ in pairs)
    if name == "survey":
        return np.mean([np.square(true - own).mean() ** 0.5 for true, own in pairs])
    if name == "landmine":
        return 100 * np.mean([roc_auc_score(*pair) for pair in pairs])
    return 100 * np.mean([np.mean(true != (own > 0)) for true, own in pairs])


def predict(rows: Any, method: str, loss: str, **settings: Any) -> Any:
    """Return the test scores of a run on a star."""
    x, y, tasks, is_training = rows
    estimator = dmtl.MultiTaskRegressor if loss == "least-squares" else dmtl.MultiTaskClassifier
    model = estimator(algorithm=method, loss=loss, topology="star", settings={"eval_every": 10**6, **settings})
    model.fit(x[is_training], y[is_training], tasks=tasks[is_training])
    own = model.tasks_.astype(int).argsort()[tasks[~is_training]]
    return np.vecdot(x[~is_training], model.coef_.reshape(len(model.tasks_), -1)[own]) + model.intercept_.ravel()[own]


def predict_centrally(rows: Any, loss: str) -> Any:
    """Return the test scores of a common model plus one for each task, with cross-validated ridges."""
    x, y, tasks, is_training = rows
    x = StandardScaler().fit(x[is_training]).transform(x)
    own = sparse.block_diag([x[tasks == task] for task in np.unique(tasks)])
    levels = 3 * np.eye(tasks.max() + 1)[tasks]
    is_numeric = loss == "least-squares"
    model = Ridge() if is_numeric else LogisticRegression(max_iter=300)
    grid = {"alpha": [1, 10, 100]} if is_numeric else {"C": [0.01, 0.1, 1]}
    scoring = "r2" if is_numeric else "neg_log_loss"
    predictions = {}
    for share in (0.2, 1.0):
        design = sparse.hstack([x, share * own, levels], format="csr")
        search = GridSearchCV(model, grid, scoring=scoring, cv=KFold(3, shuffle=True, random_state=0))
        search.fit(design[is_training], y[is_training])
        compute_scores = search.predict if is_numeric else search.decision_function
        predictions[search.best_score_] = compute_scores(design[~is_training])
    return predictions[max(predictions)]


def measure_split(name: str, folder: Path | None, split: int) -> list[float]:
    """Return the set's measure alone, centrally, by default and tuned."""
    protocol = SETS[name]
    rows = read_rows(name, folder, split)
    _, y, tasks, is_training = rows
    columns = (
        predict(rows, "local:best=true", protocol.loss.replace("hinge", "logistic")),
        predict_centrally(rows, protocol.loss),
        predict(rows, protocol.method, protocol.loss),
        predict(rows, protocol.method, protocol.loss, tune="auto"),
    )
    figures = [score(name, y[~is_training], scores, tasks[~is_training]) for scores in columns]
    say(f"{name}, split {split}: {np.round(figures, 4)}")
    return figures


def main() -> None:
    """Print the table."""
    flags = parser(__doc__, data=True)
    flags.add_argument("--sets", nargs="+", choices=SETS, default=[*SETS])
    flags.add_argument("--splits", type=int, help="default: as many as in further.md")
    given = flags.parse_args()
    if any(SETS[name].source.endswith(".npz") for name in given.sets):
        require_data(flags, given)
    warnings.simplefilter("ignore")
    print("| set | measure | method | splits | alone | central | default | tuned |\n" + "|---" * 8 + "|")
    for name in given.sets:
        protocol = SETS[name]
        splits = given.splits or protocol.splits
        columns = np.transpose([measure_split(name, given.data, split) for split in range(splits)])
        cells = [f"{column.mean():.2f}" + (f" ± {column.std(ddof=1):.2f}" if splits > 1 else "") for column in columns]
        print(f"| {name} | {protocol.measure} | `{protocol.method}` | {splits} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
