"""Two jobs that begin in one folder at once: one of them runs, and all ranks of a job decide alike."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dmtl.core.errors import ResultsError
from dmtl.results.storage.claim import check_claim, check_successor, claim_start, find_last_start_number

RANKS = 3


class Job:
    """The start of a job, of which each rank takes its steps at any time between two comparisons."""

    def __init__(self, folder: Path, overwrite: bool) -> None:
        self.folder, self.overwrite = folder, overwrite
        self.number = 0
        self.accepted = False

    def steps(self) -> Iterator[None]:
        """Yield after each step of a rank."""
        seen, free = [], []
        for _ in range(RANKS):
            seen.append(find_last_start_number(self.folder))
            free.append(self.overwrite or not any(self.folder.iterdir()))
            yield
        if not all(free):
            return
        self.number = max(seen) + 1
        ours = []
        for _ in range(RANKS):
            ours.append(claim_start(self.folder, self.number))
            yield
        decisions = [self.check(ours)]
        for _ in range(RANKS - 1):
            yield
            decisions.append(self.check(ours))
        self.accepted = all(decisions)

    def check(self, ours: list[int]) -> bool:
        try:
            check_claim(self.folder, self.number, ours)
        except ResultsError:
            return False
        return True

    def ends(self) -> bool:
        """Whether it runs to its end."""
        if self.accepted:
            try:
                check_successor(self.folder, self.number)
            except ResultsError:
                return False
        return self.accepted


@given(st.integers(0, 2**32), st.booleans(), st.integers(0, 2), st.integers(2, 3))
def test_one_of_several_jobs_runs_to_its_end(seed, overwrite, crashed, count):
    order = random.Random(seed)
    with TemporaryDirectory() as temporary:
        folder = Path(temporary)
        for number in range(1, 1 + crashed * overwrite):
            claim_start(folder, number)
        jobs = [Job(folder, overwrite) for _ in range(count)]
        running = [job.steps() for job in jobs]
        while running:
            steps = order.choice(running)
            for _ in range(order.choice((1, 1, 2, 9))):
                if next(steps, "over") == "over":
                    running.remove(steps)
                    break
        assert sum(job.ends() for job in jobs) == 1


def test_a_run_that_is_overwritten_ends_at_its_next_evaluation(tmp_path):
    first = Job(tmp_path, overwrite=False)
    list(first.steps())
    check_successor(tmp_path, first.number)
    list(Job(tmp_path, overwrite=True).steps())
    with pytest.raises(ResultsError, match="another run has overwritten or resumed this one"):
        check_successor(tmp_path, first.number)
