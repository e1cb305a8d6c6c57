"""The sentence on what a run was waiting for, from times that the test gives."""

from __future__ import annotations

import json

import pytest

from dmtl.results.storage.timeline import describe_time_shares


@pytest.mark.parametrize(
    ("waits", "sentence"),
    [
        ((6, 0, 6), "time of all ranks: learn 60 %, wait 40 %; the others waited for rank 1."),
        ((6, 6, 0, 0), "time of all ranks: learn 70 %, wait 30 %; the others waited for the process of ranks 2, 3."),
        ((5, 3, 4), "time of all ranks: learn 60 %, wait 40 %."),
        ((1, 0, 0.5), "time of all ranks: learn 95 %, wait 5 %."),
    ],
)
def test_a_rank_is_named_only_if_the_others_wait_long_and_much_longer_than_it(tmp_path, waits, sentence):
    for rank, wait in enumerate(waits):
        timing = {"event": "timeline", "sums": {"learn": 10 - wait, "wait": wait}, "spans": []}
        (tmp_path / f"rank-{rank:04}.jsonl").write_text(json.dumps(timing) + "\n", "utf-8")
    assert describe_time_shares(tmp_path) == sentence
