"""Under --stop the twin runs ahead. It is saved, a signal interrupts it, and the end of the run is no loss."""

import signal
from collections import Counter
from dataclasses import dataclass
from unittest.mock import patch

import pytest

from dmtl.screens.median import Median
from tests.runtime.test_twin import SMALL, read_influences
from tests.support.commands import dmtl
from tests.support.runs import check_equal

CALLS_IN_A_START = 45
calls = Counter()


@dataclass(frozen=True)
class Limited(Median):
    """Stands for a time limit: it sends a signal once a rank and its twin have taken some rounds in this start."""

    def __call__(self, *arguments):
        if "is limited" in calls:
            rank = arguments[-1].rank
            calls[rank] += 1
            if calls[rank] == CALLS_IN_A_START:
                signal.raise_signal(signal.SIGUSR1)
        return Median.__call__(self, *arguments)


OPTIONS = [
    *("run", *SMALL, "--ranks", "4", "--topology", "complete", "--byzantine", "1,", "--attack", "sign-flip"),
    *("--algorithm", "diffusion:step_size=0.002", "--stop", "settled=0.0001%"),
]
LIMITED = [*OPTIONS, "--screen", f"{__name__}:Limited"]


def start_with_limit(*arguments):
    """Return the exit code of a start that gets a signal, and the most rounds that a rank and its twin have taken."""
    calls["is limited"] = 1
    try:
        return dmtl(*arguments).code, max(calls.values())
    finally:
        calls.clear()


@pytest.fixture(params=[1, 2, 4], ids="{}-processes".format)
def call(request):
    """A function that calls its argument in each process, and returns their results."""
    if request.param == 1:
        return lambda function, *arguments: [function(*arguments)]
    shared_job = request.getfixturevalue("shared_job")
    return lambda function, *arguments: shared_job(request.param, function, *arguments)


def resume_to_the_end(call, folder, *options):
    """Resume until the run has finished, and check that every start obeys its signal and that few are needed."""
    for _ in range(5):
        codes, rounds = zip(*call(start_with_limit, "run", "--resume", str(folder), *options), strict=True)
        assert max(rounds) <= CALLS_IN_A_START + 3 * 11
        if not any(codes):
            return
    pytest.fail("the run has not finished")


def check_as_without_signals(folder, *options):
    assert dmtl(*LIMITED, *options, "--out", str(folder.with_name("whole"))).code == 0
    check_equal(folder, folder.with_name("whole"), 4)
    assert read_influences(folder) == read_influences(folder.with_name("whole"))


def test_a_job_finishes_although_its_twin_outlasts_every_start(call, tmp_path):
    folder = tmp_path / "job"
    assert all(code for code, _ in call(start_with_limit, *LIMITED, "--rounds", "100", "--out", str(folder)))
    resume_to_the_end(call, folder)
    check_as_without_signals(folder, "--rounds", "100")


def test_a_twin_that_was_not_saved_catches_up_over_several_starts(call, tmp_path):
    """The run has one round left, and must not end in the start in which its twin is interrupted."""
    folder = tmp_path / "job"
    assert dmtl(*LIMITED, "--no-twin", "--rounds", "129", "--out", str(folder)).code == 0
    resume_to_the_end(call, folder, "--rounds", "130", "--set", "twin=true")
    check_as_without_signals(folder, "--rounds", "130")


def test_processes_whose_twins_have_no_common_round_begin_them_again(shared_job, tmp_path):
    folder = tmp_path / "job"
    assert dmtl(*LIMITED, "--rounds", "8", "--out", str(folder)).code == 0
    shared_job(2, resume_without_the_twin_of_rank_3, str(folder))
    check_as_without_signals(folder, "--rounds", "12")


def resume_without_the_twin_of_rank_3(folder):
    from dmtl.runtime._twin import Saved

    class Incomplete(Saved):
        def locate_states(self, rank):
            return {} if rank == 3 else super().locate_states(rank)

    with patch("dmtl.runtime._twin.Saved", Incomplete):
        return dmtl("run", "--resume", folder, "--rounds", "12")


def list_notified_ranks(*arguments):
    """Run a command, and return the ranks to which this process has sent a notice."""
    from dmtl.mpi.notices import Notices

    with patch.object(Notices, "_send_notice", autospec=True, side_effect=Notices._send_notice) as send:
        assert dmtl(*arguments).code == 0
    return {rank for sent in send.call_args_list for rank in sent.args[1]}


@pytest.mark.parametrize("features", [3, 9000], ids=["short", "long"])
def test_at_the_end_only_neighbours_get_notices(features, shared_job, tmp_path):
    options = ["--data", f"synthetic:rows=20,features={features}", "--topology", "ring", "--no-baseline"]
    options += ["--algorithm", "diffusion", "--screen", "median", "--stop", "settled=20%", "--rounds", "500"]
    notified = shared_job(4, list_notified_ranks, *OPTIONS, *options, "--out", str(tmp_path))
    assert notified == [{1, 3}, {0, 2}, {1, 3}, {0, 2}]
    assert not dmtl("run", "--resume", str(tmp_path)).stderr.count("finished already")  # It has ended by --stop.
