"""Every entry point against every feature: the models, ending and warnings of ``dmtl run``, or a refusal."""

from __future__ import annotations

import pickle
import signal
from functools import cache
from pathlib import Path

import numpy as np
import pytest

from dmtl.results.storage.checkpoints import Saved
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.runtime.abilities import Feature, is_feature_supported
from dmtl.settings.config import Config, select_result_settings
from tests.entry_points import ways
from tests.entry_points.feature_table import RESTRICTIONS_BY_ENTRY_POINT, format_feature_table
from tests.entry_points.ways import BY_ITSELF, CASES, FEATURES, NETWORK, RANKS, Happened
from tests.support.commands import dmtl

IN_MEMORY = "`study`, `simulate`, estimators"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    directory = tmp_path_factory.mktemp("matrix")
    np.savez(directory / "rows.npz", **ways.rows())
    return directory


@cache
def expected(folder: Path, case: str) -> Happened:
    return ways.run(CASES[case], folder, folder / case)


@pytest.fixture(scope="module", params=[RANKS, RANKS - 1], ids=["a task a process", "several tasks a process"])
def job(request, folder, mpirun):
    """The number of processes, the ended job, and what has happened in each process."""
    size = request.param
    done = mpirun(size, ways.__file__, str(folder))
    files = [folder / f"mpirun-{size}-{rank}.pickle" for rank in range(size)]
    assert all(file.exists() for file in files), done.stderr
    return size, done, [pickle.loads(file.read_bytes()) for file in files]


def commanded(folder: Path, job, name: str) -> Happened:
    size, _, processes = job
    (code,) = {each["run", name][0] for each in processes}
    return ways.of_folder(code, "".join(each["run", name][1] for each in processes), folder / f"mpirun-{size}" / name)


def check_same(seen: Happened, known: Happened) -> None:
    assert seen.code == known.code
    if not seen.code:
        assert (seen.losses, seen.rounds, seen.warnings) == (known.losses, known.rounds, known.warnings)
        assert (seen.models or known.models, seen.lines or known.lines) == (known.models, known.lines)


def check_cell(column: str, feature: Feature, seen: Happened, out: Path) -> None:
    """A feature is refused before anything is written, or has its effect."""
    if not is_feature_supported(RESTRICTIONS_BY_ENTRY_POINT[column], feature):
        assert (seen.code, [*out.glob("*.*.jsonl")]) == (2, [])
        assert len(seen.lines) <= 1
        return
    assert seen.code == 0, seen.lines
    if (out / "config.toml").exists():
        events = read_events(read_rank_logs(out)[0])[0]
        assert any(event["event"] == "timeline" for event in events) == (feature is Feature.TIMELINE)
        assert (out / "rank-0000.trace.jsonl").exists() == (feature is Feature.TRACE)
        assert (len(Saved(out).list_rounds(0)) > 1) == (feature is Feature.CHECKPOINTS)


def test_the_cases_are_what_their_names_say(folder):
    warned = {case: " ".join(expected(folder, case).warnings) for case in CASES}
    assert "no defence" in warned["no defence and a missed goal"]
    assert "did not terminate within 15 rounds" in warned["no defence and a missed goal"]
    assert "loss rose" in warned["a rising loss"]
    assert (0 < expected(folder, "a goal").rounds < 500, warned["a goal"]) == (True, "")
    assert [expected(folder, case).code for case in CASES] == [0] * (len(CASES) - 1) + [3]


@pytest.mark.parametrize(
    ("way", "case"),
    [
        pytest.param(way, case, marks=[pytest.mark.slow] * (way == "launch" and not case.startswith("no defence")))
        for way in ("forked", "launch", "study", "simulate", "estimator")
        for case in CASES
        if (way, case) != ("simulate", "tuned")  # it is given tasks, and has no argument for it
    ],
)
def test_an_entry_point_does_what_the_command_does(folder, tmp_path, way, case):
    handlers = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGUSR1)]
    check_same(getattr(ways, way)(CASES[case], folder, tmp_path / "out"), expected(folder, case))
    assert handlers == [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGUSR1)]


@pytest.mark.mpi
def test_so_do_the_processes_of_mpirun(folder, job):
    *cases, last = CASES
    for case in cases:
        seen = commanded(folder, job, case)
        assert seen.lines
        check_same(seen, expected(folder, case))
    assert (job[1].returncode, "diverged in round" in job[1].stderr) == (expected(folder, last).code, True)


@pytest.mark.mpi
def test_mpirun_has_the_features_that_it_declares(folder, job):
    for feature in FEATURES.keys() - BY_ITSELF:
        column = "`mpirun`" if job[0] == RANKS else "several tasks a process"
        check_cell(column, feature, commanded(folder, job, feature.name), folder / f"mpirun-{job[0]}" / feature.name)


@pytest.mark.mpi
@pytest.mark.parametrize("feature", BY_ITSELF, ids=lambda feature: feature.name)
def test_with_a_simulator_each_process_of_mpirun_runs_the_whole_network(folder, job, feature, tmp_path):
    size, _, processes = job
    known = ways.run({"rounds": 4, **FEATURES[feature]}, folder, tmp_path / "out")
    assert len(known.models) == RANKS
    for rank, process in enumerate(processes):
        name = f"{feature.name}-{rank}"
        seen = ways.of_folder(*process["run", name], folder / f"mpirun-{size}" / name)
        assert (seen.code, seen.models) == (0, known.models)


@pytest.mark.mpi
@pytest.mark.parametrize("job", [RANKS], indirect=True, ids=["a task a process"])
def test_estimators_and_loops_under_mpirun_do_what_they_do_in_one_process(folder, job, tmp_path):
    for (way, name), first in job[2][0].items():
        if way == "run":
            continue
        each = [process[way, name] for process in job[2]]
        seen = first._replace(
            losses={rank: loss for one in each for rank, loss in one.losses.items()},
            models={rank: model for one in each for rank, model in one.models.items()},
        )
        if way == "estimator":
            known = expected(folder, name)
            # A process judges the rise of its own loss, and no other's.
            check_same(*(one._replace(warnings=[w for w in one.warnings if "rose" not in w]) for one in (seen, known)))
        elif name == "network":
            assert len(seen.models) == RANKS
            check_same(seen, ways.spawn(NETWORK, folder, tmp_path / "out"))
        else:
            check_cell("`join`", Feature[name], seen, folder / f"mpirun-{RANKS}" / f"join-{name}")


@pytest.mark.parametrize("feature", FEATURES, ids=lambda feature: feature.name)
@pytest.mark.parametrize(
    ("way", "column"), [("run", "`run`"), ("study", IN_MEMORY), ("estimator", IN_MEMORY), ("spawn", "`spawn`")]
)
def test_one_process_has_the_features_that_it_declares(folder, tmp_path, way, column, feature):
    if (way, feature) == ("run", Feature.ASYNC):
        column, way = "`run`", "estimator"  # the command would start MPI in the process of the tests
    settings = FEATURES[feature] | ({} if way == "spawn" else {"rounds": 4})
    check_cell(column, feature, getattr(ways, way)(settings, folder, tmp_path / "out"), tmp_path / "out")


@pytest.mark.parametrize(
    "feature",
    [
        pytest.param(feature, id=feature.name, marks=[pytest.mark.slow] * (feature is not Feature.TIMELINE))
        for feature in FEATURES
        if feature not in (Feature.ANY_TIME, Feature.CONTINUE)  # the tests of returning ranks have these
    ],
)
def test_launch_has_the_features_that_it_declares(folder, tmp_path, feature):
    seen = ways.launch({"rounds": 4, **FEATURES[feature]}, folder, tmp_path / "out")
    check_cell("`launch`", feature, seen, tmp_path / "out")


def test_launch_refuses_to_abort_and_prints_its_configuration():
    refused = dmtl("launch", "-n", "3", "--", "--on-failure", "abort")
    assert (refused.code, "outlive each other" in refused.stderr) == (2, True)
    assert "ranks = 3" in dmtl("launch", "-n", "3", "--", "--print-config").stdout


def test_every_setting_is_part_of_the_plan_or_a_declared_feature():
    """A new setting that changes no result is for a backend or the files, and has to be placed here."""
    everything = {"compressor": {}, "features": {}, "shift": {}}
    planned = {
        *select_result_settings(Config(transport="async")),
        *everything,
        "private",
        "start_from",
        "stream",
        "tune",
    }
    planned |= {
        "targets",
        "agreement",
        "sums",
        "force",
        "ranks",
        "shared_rows",
        "test_set",
        "truthful_scales",
        "curve_rows",
        "rank_order",
        "equal_screens",
        "tune_folds",
        "personalise",
        "planning",
    }
    features = {key for settings in FEATURES.values() for key in settings}
    of_files, of_waiting = {"name", "out", "overwrite"}, {"patience", "stall_warn", "interface", "returns"}
    of_comparisons = {"twin", "baseline"}
    assert set(Config.__struct_fields__) <= planned | features | of_files | of_waiting | of_comparisons
    assert set(Feature) - FEATURES.keys() == {Feature.RESUME}


def test_the_manual_has_the_table_of_the_declarations():
    assert format_feature_table() in (Path(__file__).parents[2] / "docs" / "reference.md").read_text()
