"""Studies of the user's own loop, as a function: their numbers, their names, and what they refuse to claim."""

import csv
from functools import partial
from pathlib import Path

import numpy as np
import pytest
from scipy import stats

import dmtl
from dmtl.core.errors import ConfigError, DmtlError
from dmtl.results.scores.logged import choose_score, find_direction
from tests.support import commands

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def fit(rank, seed, lr, share=lambda model: None):
    """Estimate a vector of ones from a few noisy rows, and return the squared error."""
    target = np.random.default_rng([seed, rank]).normal(1, 1, 30)
    model = np.zeros(30)
    for _ in range(6):
        model -= lr * (model - target)
        share(model)
    return float(np.mean((model - 1) ** 2))


def train(seed, lr=0.5, names=("test_mse",), **options):
    with dmtl.join(seed=seed, **options) as peer:
        error = fit(peer.rank, seed, lr, partial(peer.average, kind="model"))
    name = names[peer.rank % len(names)]
    score = 1 / (1 + error) if "acc" in name else error
    peer.log(**{name: score})
    return score


def test_mixed_scores_give_the_mean_gain_of_the_honest_ranks_over_learning_alone():
    mixed = partial(train, names=("test_mse", "val_acc"))
    network = {"ranks": 4, "byzantine": [2], "attack": "sign-flip"}
    study = dmtl.run_study({"screen": ["average", "median"]}, train=mixed, seeds=3, **network)
    cells = study.summary().set_index("screen")
    errors = np.array([[fit(rank, seed, 0.5) for rank in range(4)] for seed in range(3)])
    alone = np.where([0, 1, 0, 1], 1 / (1 + errors), errors)
    for screen in ("average", "median"):
        scores = [dmtl.spawn(partial(mixed, seed), screen=screen, force=True, **network) for seed in range(3)]
        gains = (100 * (alone - scores) / alone * [1, -1, 1, -1])[:, [0, 1, 3]].mean(axis=1)
        assert cells["mean"][screen] == pytest.approx(gains.mean())
        assert cells["spread"][screen] == pytest.approx(stats.t.ppf(0.975, 2) * stats.sem(gains))
    assert {*cells["metric"]} == {"gain"}
    assert "2 of 3 honest ranks log no test_mse" in study.table("test_mse")


@pytest.mark.study_figure
def test_own_settings_keep_their_names_and_types_in_tables_reports_and_figures():
    seen = set()

    def loop(seed, lr, rank, epochs):
        seen.add((lr, rank, epochs))
        train(seed, lr, ("val_acc",))

    study = dmtl.run_study({"lr": [0.1, 0.5], "rank": [8]}, train=loop, epochs=3, ranks=3, seeds=2, out="study")
    assert seen == {(0.1, 8, 3), (0.5, 8, 3)}
    assert ({*study.runs["rank"]}, {*study.runs["rank_number"]}) == ({"8"}, {0, 1, 2})
    cells = study.summary(rows="lr").set_index("lr")
    assert cells["mean"]["alone (0.5)"] == pytest.approx(
        np.mean([1 / (1 + fit(rank, seed, 0.5)) for rank in range(3) for seed in range(2)])
    )
    printed = commands.dmtl("report", "study", "--rows", "lr", "--where", "lr=0.5", "--format", "csv").stdout
    assert float(next(csv.DictReader(printed.splitlines()))["mean"]) == pytest.approx(cells["mean"]["0.5"], rel=1e-4)
    assert commands.dmtl("report", "study", "--plot", "convergence", "--where", "lr=0.5").code == 0
    ends = {row["line"]: row for row in csv.DictReader(Path("study/convergence.csv").read_text().splitlines())}
    assert sorted(float(row["mean"]) for row in ends.values()) == pytest.approx(
        [cells["mean"]["alone (0.5)"], cells["mean"]["0.5"]]
    )


@pytest.mark.parametrize(
    ("loop", "reason"),
    [
        (train, ""),
        (partial(train, names=("val_acc",)), ""),
        (lambda seed: train(0), "ignore its seed"),
        (lambda: train(np.random.default_rng().integers(99999)), "takes no seed"),
        (partial(train, names=("quality",)), "does not say whether more is better"),
    ],
)
def test_a_star_needs_seeds_that_differ_and_a_score_of_known_direction(loop, reason):
    study = dmtl.run_study({"algorithm": ["local", "average"]}, train=loop, ranks=4, seeds=4)
    assert study.summary()["best"].tolist() == [False, not reason]
    assert any(reason in note and "no cell gets a star" in note for note in study.notes) == bool(reason)


def test_a_rank_without_a_gain_is_named_and_costs_the_stars():
    def loop(seed):
        with dmtl.join() as peer:
            error = fit(peer.rank, seed, 0.5, peer.average)
        peer.log(**{"test_mse": error} if peer.rank else {"test_error": float(bool(peer.neighbours))})

    study = dmtl.run_study({"screen": ["average"]}, train=loop, ranks=4, seeds=4)
    assert not study.summary()["best"].any()
    assert any("rank 0 had no gain" in note for note in study.notes)


def test_no_run_finds_the_checkpoint_of_another_and_a_function_is_never_reused():
    restored = []

    def loop(seed, lr):
        with dmtl.join(out="mine") as peer:
            restored.append(peer.restore())
            error = fit(peer.rank, seed, lr, peer.average)
            peer.save(epoch=1)
        peer.log(test_mse=error)

    for _ in range(2):
        dmtl.run_study({"lr": [0.1, 0.5]}, train=loop, ranks=2, seeds=1, out="study", resume=True)
    assert restored == [{}] * 16
    assert not Path("mine").exists()


def test_a_loop_that_loads_a_state_of_its_own_fails():
    def loop(seed):
        with dmtl.join() as peer:
            peer.load_state_dict({"averages": 5, "version": dmtl.__version__})
        peer.log(test_mse=1)

    with pytest.raises(DmtlError, match="that of another run"):
        dmtl.run_study({"screen": ["average"]}, train=loop, ranks=2, seeds=1)


def test_an_error_or_a_score_that_is_not_finite_marks_only_its_cell():
    def loop(seed, fault):
        with dmtl.join() as peer:
            error = fit(peer.rank, seed, 0.5, peer.average)
            if (fault, peer.rank) == ("error", 1):
                raise RuntimeError("the batch is empty")
        peer.log(test_mse=np.nan if fault == "nan" else error)

    study = dmtl.run_study({"fault": ["error", "nan", "no"]}, train=loop, ranks=2, seeds=1)
    means = study.summary().set_index("fault")["mean"]
    assert {*study.runs["fault"]} == {"no"}
    assert np.isfinite(means["no"])
    assert ("RuntimeError: the batch is empty" in study.warnings[0], "diverged" in study.warnings[1]) == (True, True)


def test_the_study_overrides_the_network_of_the_loop_and_chooses_the_budget():
    loop = partial(train, screen="trimmed-mean", compress="sign", byzantine=2)
    study = dmtl.run_study({"byzantine": [0, 2], "compress": ["none"]}, train=loop, ranks=7, seeds=1)
    runs = study.runs[~study.runs["is_byzantine"]].groupby("byzantine")["test_mse"].mean()
    scores = dmtl.spawn(partial(train, 0), ranks=7, screen="trimmed-mean:b=2", byzantine=2, force=True)
    is_honest = ~study.runs["is_byzantine"][study.runs["byzantine"] == "2"]
    assert runs["2"] == pytest.approx(np.mean(np.array(scores)[is_honest]))
    assert study.runs["is_byzantine"].sum() == 2


def test_a_closure_gives_the_same_results_in_workers():
    pytest.importorskip("cloudpickle")
    factor = 0.5
    results = [
        dmtl.run_study({"screen": ["median"]}, train=lambda seed: train(seed, factor), ranks=3, seeds=1, jobs=jobs)
        for jobs in (1, 2)
    ]
    assert results[0].runs["test_mse"].tolist() == results[1].runs["test_mse"].tolist()


@pytest.mark.parametrize(
    ("over", "options", "message"),
    [
        ({"width": [1]}, {}, "unknown setting 'width'.*give the function a parameter"),
        ({"rounds": [1]}, {}, "rounds is up to your own loop"),
        ({"lr": [1]}, {"ranks": None}, "how many ranks"),
        ({"lr": [1]}, {"seconds": 5}, "cannot stop a function"),
        ({"lr": [1]}, {"train": lambda seed, lr, depth: 0}, "missing a required argument: 'depth'"),
        ({"algorithm": ["pdmm"]}, {}, "Allowed: average, local"),
        ({"attack": ["label-flip"]}, {"byzantine": 1}, "changes rows"),
        ({"screen": ["medain"]}, {}, "Did you mean 'median'"),
    ],
)
def test_a_wrong_study_is_refused_before_any_run(over, options, message):
    with pytest.raises(ConfigError, match=message):
        dmtl.run_study(over, **{"train": train, "ranks": 3, "out": "study"} | options)
    assert not Path("study").exists()


@pytest.mark.parametrize(
    ("names", "score", "direction"),
    [
        (["loss", "lr", "val_acc", "test_loss"], "test_loss", 1),
        (["train_acc", "val_loss", "val/acc_top1"], "val/acc_top1", -1),
        (["test_loss", "test_mIoU"], "test_mIoU", -1),
        (["train_error", "error_rate"], "error_rate", 1),
        (["neg_mse", "loss_scale", "accuracy_drop", "gain"], "", 0),
    ],
)
def test_the_name_of_a_score_gives_its_rows_and_its_direction(names, score, direction):
    assert (choose_score(names), find_direction(score)) == (score, direction)
