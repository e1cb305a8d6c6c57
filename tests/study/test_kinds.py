"""A study decides by the kind of a message, and reads the words only of files that have no kinds."""

import json
import pickle

from dmtl.inputs.kinds import Kind, tag_sentence
from dmtl.results.storage.sites import find_gaps
from dmtl.study.runs import RUNS_FILE, Done, compute_and_store_runs, read_stored_runs


def test_kinds_outlast_other_words_another_process_and_the_file(tmp_path):
    done = Done("a", [], tag_sentence(Kind.DIVERGED, "it blew up"), [tag_sentence(Kind.OTHER, "forced: by nobody")])
    [*compute_and_store_runs({"a": {}}, tmp_path, 1, run=lambda key, raw: pickle.loads(pickle.dumps(done)))]
    assert read_stored_runs(tmp_path)["a"].kinds == [Kind.DIVERGED, Kind.OTHER]


def test_the_sentences_of_earlier_releases_are_recognised(tmp_path):
    line = {"key": "a", "rows": [], "why": "No guarantee. To run it anyway, add --force.", "warnings": ["forced: x"]}
    (tmp_path / RUNS_FILE).write_text(json.dumps(line))
    assert read_stored_runs(tmp_path)["a"].kinds == [Kind.NEEDS_FORCE, Kind.FORCED]
    reasons = [{"why": "died"}, {"why": "has left after 3 rounds"}, {"why": "has left us waiting", "kind": "silence"}]
    events = [{"event": "lost", "neighbour": rank, "round": 3, **reason} for rank, reason in enumerate(reasons)]
    assert [gap.kind for gap in find_gaps(events)] == [Kind.DIED, Kind.SILENCE]
