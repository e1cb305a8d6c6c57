"""A training loop of one's own on real MPI ranks: the bits of the simulator, and no rank that waits for ever."""

from __future__ import annotations

import warnings

import numpy as np
import pytest

import dmtl
from dmtl.mpi.launchers import detect_launcher
from dmtl.results.storage.files import read_events, read_rank_logs
from tests.support import commands
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.mpi


def training(folder, **settings):
    """Return a loop that trains, averages with and without overlap, logs and saves."""

    def train():
        rng = np.random.default_rng(7)
        with dmtl.join(topology="ring", out=str(folder), **settings) as peer:
            own, goal = rng.standard_normal(50), np.random.default_rng(peer.rank).standard_normal(50)
            for step in range(20):
                own -= 0.1 * (own - goal)
                if step % 2:
                    peer.begin(own)
                    own -= 0.1 * (own - goal)
                    peer.finish(own)
                else:
                    peer.average(own)
                peer.log(loss=float(np.square(own - goal).sum()))
            return own.tobytes(), peer.trust, peer.neighbours

    return train


def written(folder):
    """Return the evaluations of all ranks, without their times."""
    logs = sorted(read_rank_logs(folder).items())
    return [
        [event | dict.fromkeys(("seconds", "time")) for event in read_events(log)[0] if event["event"] == "round"]
        for _, log in logs
    ]


@pytest.mark.parametrize("settings", [{}, {"screen": "median", "byzantine": "1,", "attack": "alie"}], ids=len)
@pytest.mark.filterwarnings("ignore:beyond the guarantee")
def test_models_have_the_bits_of_one_process(mpirun, tmp_path, settings):
    pytest.importorskip("cloudpickle", reason="dmtl.launch needs cloudpickle")
    ranks = dmtl.launch(training(tmp_path / "run", **settings), ranks=4, timeout=TIMEOUT)
    assert ranks == dmtl.spawn(training(tmp_path / "one", **settings), ranks=4)
    assert written(tmp_path / "run") == written(tmp_path / "one")
    shown = commands.dmtl("report", str(tmp_path / "run"))
    assert shown.code == 0, shown.stderr


def descend_by_gradients():
    with dmtl.join(topology="ring", screen="auto", link="drop=0.2") as peer:
        model, goal = np.zeros(50), np.random.default_rng(peer.rank).standard_normal(50)
        for step in range(10 + peer.rank):
            gradient = {"w": model - goal}
            if step % 2:
                peer.begin(gradient, 1 + peer.rank, kind="gradient")
                model -= 0.1 * peer.finish(gradient)["w"]
            else:
                model -= 0.1 * peer.average(gradient, 1 + peer.rank, kind="gradient")["w"]
    return model.tobytes()


def average_metrics():
    with dmtl.join(topology="path") as peer:
        peer.begin(peer.rank, kind="metric")
        return peer.finish(peer.rank), peer.average(peer.rank, 1 + peer.rank, kind="metric")


def test_metrics_are_means_over_all_mpi_ranks(mpirun):
    pytest.importorskip("cloudpickle", reason="dmtl.launch needs cloudpickle")
    np.testing.assert_allclose(dmtl.launch(average_metrics, ranks=3, timeout=TIMEOUT), [(1, 4 / 3)] * 3)


@pytest.mark.filterwarnings("ignore:.*has missed steps")
def test_summed_gradients_have_the_bits_of_one_process(mpirun):
    pytest.importorskip("cloudpickle", reason="dmtl.launch needs cloudpickle")
    assert dmtl.launch(descend_by_gradients, ranks=4, timeout=TIMEOUT) == dmtl.spawn(descend_by_gradients, ranks=4)


def optimised(folder):
    """Return a loop of PyTorch whose steps go on while messages travel."""

    def train():
        import torch

        torch.manual_seed(0)
        model = torch.nn.Linear(3, 2)
        with dmtl.join(topology="ring", method="local-gossip:overlap=true,parts=3", out=str(folder)) as peer:
            optimizer = peer.optimizer(torch.optim.AdamW(model.parameters(), lr=0.05), every=4)
            x = torch.randn(30, 3, generator=torch.Generator().manual_seed(peer.rank))
            for _ in range(42):
                optimizer.zero_grad()
                (model(x) - x[:, :2] * peer.rank).square().mean().backward()
                optimizer.step()
        return [part.detach().numpy().tobytes() for part in model.parameters()]

    return train


@pytest.mark.slow
def test_steps_of_an_optimiser_that_overlap_with_messages_have_the_bits_of_one_process(mpirun, tmp_path):
    pytest.importorskip("cloudpickle", reason="dmtl.launch needs cloudpickle")
    pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    ranks = dmtl.launch(optimised(tmp_path / "run"), ranks=4, timeout=TIMEOUT)
    assert ranks == dmtl.spawn(optimised(tmp_path / "one"), ranks=4)


def sites(folder):
    """Return a loop that joins several networks of uneven sites, with models of many chunks."""

    def train():
        import dmtl.peer._exchange.channels

        samples = []
        attacks = ("oversize", "flood", "truncate", "wrong-type", "alie")
        cases = [{"screen": "median", "byzantine": "1,", "attack": attack} for attack in attacks]
        cases += [{"method": "auto"}, {"screen": "cs-plus", "compressor": "bfloat16"}, {"time_varying": "matching"}]
        for number, settings in enumerate(cases):
            with dmtl.join(topology="complete", out=f"{folder}/{number}", **settings) as peer:
                own = np.random.default_rng(peer.rank).standard_normal(
                    2 * dmtl.peer._exchange.channels.CHUNK_LENGTH + 1, np.float32
                )
                for _ in range(2 if "attack" in settings else 1 + peer.rank % 3):
                    own[::2] += 1
                    peer.average(own, weight=1 + peer.rank)
            samples.append(peer.rank == 1 or own[::9999].tobytes())
        return samples

    return train


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:beyond the guarantee")
def test_uneven_sites_and_attacks_on_the_chunks_leave_the_bits_of_one_process(mpirun, tmp_path):
    pytest.importorskip("cloudpickle", reason="dmtl.launch needs cloudpickle")
    assert dmtl.launch(sites(tmp_path / "run"), ranks=4, timeout=TIMEOUT) == dmtl.spawn(
        sites(tmp_path / "one"), ranks=4
    )


FAULTY = """
import sys, numpy as np, dmtl
kind = sys.argv[1]
with dmtl.join(out=sys.argv[2]) as peer:
    averages = 3 + (kind == "more" and peer.rank == 1)
    if kind == "none" or (kind, peer.rank) == ("never", 2):
        averages = 0
    for number in range(averages):
        if (kind, peer.rank, number) == ("error", 1, 2):
            raise ValueError("no more data")
        peer.average(np.zeros(3 + (kind == "shape" and peer.rank == 3)))
print("rank", peer.rank, "ends")
"""


@pytest.mark.parametrize(
    ("kind", "code", "words"),
    [
        ("more", 0, ""),
        ("none", 0, "no rank has averaged its model: each has learnt alone"),
        ("never", None, "rank 2 never averages, and others do"),
        ("error", 1, "ValueError: no more data"),
        ("shape", 2, "rank 3 shares no tensor of shape (3,), unlike rank 0"),
    ],
)
def test_a_mistake_on_one_rank_is_named_and_leaves_none_waiting(mpirun, ulfm, tmp_path, kind, code, words):
    script = tmp_path / "train.py"
    script.write_text(FAULTY)
    for flags in (ulfm, ()):
        done = mpirun(4, str(script), kind, str(tmp_path / f"{len(flags)}"), launcher=flags)
        assert words in done.stderr
        assert "goes on without" not in done.stderr
        assert done.returncode == code if code is not None else done.returncode
        # The job may be aborted before the rank that never averages has written its line.
        output = done.stdout.replace("rank 2 ends", "") if kind == "never" else done.stdout
        assert output.count("ends") == (4 if kind in ("more", "none") else 0)


DIVERGING = """
import sys, numpy as np, dmtl
peer = dmtl.join(out=sys.argv[1])
for step in range(5):
    peer.average(np.full(2, np.nan if step > 1 else 1.0), kind="gradient")
"""


def test_a_script_that_ends_diverged_without_closing_its_peer_fails(mpirun, tmp_path):
    done = mpirun(2, "-c", DIVERGING, str(tmp_path / "run"))
    assert done.returncode
    assert "the last 3 gradients of rank" in done.stderr


def fit_own_half(estimator, tables, y):
    """Fit 20 rows of each table, and predict them. Rank 1 has its columns in reverse order."""
    rank = detect_launcher().rank
    rows = slice(20 * rank, 20 * rank + 20)
    own = [table.iloc[rows, :: -1 if rank else 1] for table in tables]
    return [estimator.fit(table, y[rows]).predict(table).tolist() for table in own]


def test_estimators_on_ranks_agree_on_categories_and_match_columns_by_name(shared_job):
    pytest.importorskip("sklearn", reason="estimators need the optional package scikit-learn")
    pandas = pytest.importorskip("pandas", reason="data frames need the optional package pandas")
    rng = np.random.default_rng(0)
    frame = pandas.DataFrame({"site": np.repeat(["a", "b"], 20), "dose": rng.normal(size=40), "age": range(40)})
    frame["ward"] = ["inner", "outer"] * 10 + ["inner", "attic"] * 10
    y = frame["dose"] + (frame["ward"] == "outer") + rng.normal(size=40)
    estimator = dmtl.MultiTaskRegressor("laplacian", topology="complete", task="site")
    tables = [frame, frame.drop(columns="ward")]
    first, second = shared_job(2, fit_own_half, estimator, tables, y)
    expected = [estimator.fit(table, y).predict(table).tolist() for table in tables]
    assert [first[index] + second[index] for index in range(2)] == expected


def fit_own_rows(x, y, labels):
    rank = detect_launcher().rank
    for _ in range(2):  # as often as one likes
        model = dmtl.MultiTaskRegressor("laplacian", topology="complete").fit(x[rank], y[rank], [f"site {rank}"] * 20)
    with warnings.catch_warnings(action="ignore"):  # that five rounds are too few
        kinds = dmtl.MultiTaskClassifier("laplacian:strength=1", topology="complete", rounds=5).fit(
            x[rank], labels[rank]
        )
    return list(model.tasks_), model.predict(x[rank]).tobytes(), list(kinds.classes_), kinds.coef_.tobytes()


def test_an_estimator_learns_from_the_rows_that_each_rank_passes(shared_job):
    pytest.importorskip("sklearn", reason="estimators need the optional package scikit-learn")
    rng = np.random.default_rng(0)
    x = rng.standard_normal((3, 20, 2))
    y = x @ [1.0, 2.0] + 0.1 * np.arange(3)[:, None]
    labels = np.where(y > 0, np.array([["c"], ["b"], ["c"]]), np.array([["a"], ["a"], ["c"]]))  # no rank has all

    tasks = np.repeat([f"site {rank}" for rank in range(3)], 20)
    whole = dmtl.MultiTaskRegressor("laplacian", topology="complete").fit(x.reshape(-1, 2), y.ravel(), tasks)
    with pytest.warns(UserWarning, match="not converged"):
        kinds = dmtl.MultiTaskClassifier("laplacian:strength=1", topology="complete", rounds=5).fit(
            x.reshape(-1, 2), labels.ravel(), tasks
        )
    expected = [
        ([name], whole.predict(x[rank], [name] * 20).tobytes(), ["a", "b", "c"], kinds.coef_[rank].tobytes())
        for rank, name in enumerate(np.unique(tasks))
    ]
    assert shared_job(3, fit_own_rows, x, y, labels) == expected
