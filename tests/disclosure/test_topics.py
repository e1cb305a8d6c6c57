"""Nothing is sent before round 0 that is not on the list, and SECURITY.md shows that list."""

import ast
import re
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path

import pytest

from dmtl.data.collective import Collective
from dmtl.disclosure.topics import SENT_BEFORE_ROUND_0, is_listed
from tests.data.test_disclosure import plan_apart, sites  # noqa: F401  # a fixture
from tests.support.planted import DATA

ROOT = Path(__file__).parents[2]
EXCHANGES = {
    *("exchange", "deliver", "broadcast", "ask", "ask_anew", "ask_later", "ask_numbers", "send_ahead"),
    *("send_numbers_ahead", "allgather", "_allgather", "_defer_allgather", "_send_statistics", "gather_facts"),
    *("gather_vectors", "gather", "_gather_surveys", "_is_equal_on_all_ranks", "_queue_answers"),
}
"""the functions that take a topic; one that passes its argument `topic` on must be among them, or in FORWARDERS"""
FORWARDERS = {"_gather_reports", "exchange_all"}
"""they build topics from their arguments, which the runs below try"""


@cache
def parse_modules():
    """A user's loop exchanges what the user passes to it, so `peer` is left out."""
    paths = {
        ".".join(path.relative_to(ROOT / "dmtl").with_suffix("").parts): path for path in ROOT.glob("dmtl/**/*.py")
    }
    texts = {name: path.read_text("utf-8") for name, path in paths.items() if not name.startswith("peer.")}
    calls = re.compile(rf"\b({'|'.join(EXCHANGES)})\(|\.gather\b")
    return {name: ast.parse(text) for name, text in texts.items() if calls.search(text)}


def list_calls(tree):
    calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call))
    return [call for call in calls if ast.unparse(call.func).rpartition(".")[2] in EXCHANGES]


def spell(node, tree):
    """Return the texts that an argument may be, with X for each field of an f-string."""
    match node:
        case ast.Constant(str(text)):
            return [text]
        case ast.JoinedStr(parts) if not ast.unparse(node).startswith(("f'{topic}", 'f"{topic}')):
            return ["".join(part.value if isinstance(part, ast.Constant) else "X" for part in parts)]
        case ast.IfExp(_, first, second):
            return spell(first, tree) + spell(second, tree)
        case ast.Name(name) if name.lower().endswith("topic"):
            assignments = (other for other in ast.walk(tree) if isinstance(other, ast.Assign))
            values = [other.value for other in assignments if ast.unparse(other.targets[0]) == name]
            return [text for value in values for text in spell(value, tree)]
    return []


def list_topics_of_the_source():
    return {
        text
        for tree in parse_modules().values()
        for call in list_calls(tree)
        for text in next(filter(None, (spell(argument, tree) for argument in call.args)), [])
    }


def test_each_topic_of_the_source_is_listed():
    topics = list_topics_of_the_source()
    assert {"categories", "sums for the pooled model, step X", "curvatures", "ports"} <= topics
    assert not {topic for topic in topics if not is_listed(topic)}, "Add it to dmtl/disclosure/topics.py."


def test_each_function_that_passes_a_topic_on_is_searched():
    functions = [
        node for tree in parse_modules().values() for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)
    ]
    forwarders = {
        function.name
        for function in functions
        if "topic" in [argument.arg for argument in function.args.args]
        if any(re.match(r"(f'\{)?topic", ast.unparse(part)) for call in list_calls(function) for part in call.args)
    }
    assert forwarders <= EXCHANGES | FORWARDERS


def test_each_module_that_gathers_integers_without_a_topic_is_listed():
    modules = {
        name
        for name, tree in parse_modules().items()
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute) and node.attr == "gather"
    }
    assert modules == {module for item in SENT_BEFORE_ROUND_0 for module in item.modules}


def test_each_listed_topic_is_in_the_source():
    source = " ".join(path.read_text("utf-8") for path in ROOT.glob("dmtl/**/*.py") if path.name != "topics.py")
    topics = {topic.partition(",")[0] for topic in list_topics_of_the_source()}
    for pattern in (pattern for item in SENT_BEFORE_ROUND_0 for pattern in item.topics):
        words = pattern.removesuffix(" of *").strip("* ")
        assert any(fnmatchcase(topic, pattern) for topic in topics) or re.search(rf'{words}["(]', source), pattern


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize(
    ("settings", "expected_topic"),
    [
        ({}, "rows"),
        ({"algorithm": "gossip"}, "features"),
        ({"algorithm": "auto:validation_folds=2"}, "sums for the pooled model"),
        ({"algorithm": "auto:summaries=false", "byzantine": [1], "attack": "sign-flip"}, "seal of the record"),
        ({"algorithm": "trace-norm:strength=10%"}, "compute_null_gradient"),
        ({"algorithm": "auto", "features": "auto"}, "marginals"),
        ({"stream": 1, "standardise": "none"}, "raw columns"),
        ({"data": f"{DATA},formula=dose ~ poly(age, 2)"}, "4 moments of poly(age"),
        ({"data": f"{DATA},formula=dose ~ ns(age, 2)"}, "shares below fixed points of ns(age"),
    ],
    ids=str,
)
def test_sites_send_only_listed_topics(settings, expected_topic, monkeypatch):
    topics, exchange_all = set(), Collective.exchange_all

    def record(collective, facts):
        topics.update(facts)
        return exchange_all(collective, facts)

    monkeypatch.setattr(Collective, "exchange_all", record)
    plans, _ = plan_apart(**settings)
    assert not [plan for plan in plans if isinstance(plan, Exception)]
    assert expected_topic in {topic.partition(",")[0] for topic in topics}
    assert not {topic for topic in topics if not is_listed(topic)}


def test_the_table_of_the_manual_is_the_list():
    section = (ROOT / "SECURITY.md").read_text("utf-8").partition("### Before the first round")[2].partition("\n#")[0]
    rows = [line for line in section.splitlines() if line.startswith("|")][2:]
    assert rows == [
        f"| {item.occasion} | {item.content} | {'yes' if item.needs_min_count else 'no'} |"
        for item in SENT_BEFORE_ROUND_0
    ]
