"""Events are selected by their decoded fields, whatever text they contain."""

import json
from pathlib import Path

from dmtl.formats._run_files import choose_files
from dmtl.results.storage.files import Log, parse_event, read_rank_logs
from dmtl.results.storage.sites import find_end_event
from dmtl.results.verdict.ending import _read_first_evaluations, _read_last_evaluations


def test_the_order_of_fields_and_the_spaces_between_them_do_not_matter(tmp_path):
    events = [
        {"alone": {"test_rmse": 2.0}, "event": "start", "versions": {"dmtl": "9"}},
        {"round": 0, "event": "round", "loss": 3.0},
        {"round": 5, "event": "round", "loss": 1.0, "note": {"event": "end"}},
        {"round": 5, "event": "end"},
    ]
    lines = [json.dumps(event, separators=(",", ":")) for event in events]
    (tmp_path / "rank-0000.jsonl").write_text("\n".join([*lines, '{"event": "start", "ro']))
    logs = read_rank_logs(tmp_path)
    assert choose_files(tmp_path).latest_version == "9"
    assert _read_first_evaluations(logs)[0] == events[1] | {"alone": {"test_rmse": 2.0}}
    assert [_read_last_evaluations(logs, last_round)[0]["loss"] for last_round in (4, 5)] == [3.0, 1.0]
    assert find_end_event(logs[0]) == events[3]
    assert find_end_event(Log(Path(), logs[0].lines[:3])) == {}


def test_no_integer_of_an_event_can_overflow_a_sum():
    (value,) = parse_event(b'{"event": "end", "sums": {"wait": [%d]}}' % 10**20)["sums"]["wait"]
    assert (type(value), value) == (float, 1e20)
    assert parse_event(b'{"event": "end", "bytes": %d}' % 10**400) is None
