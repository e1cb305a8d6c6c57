"""Conditions from the command line: runs under each, what is refused and warned of, and the warnings."""

from __future__ import annotations

import json
import re
import tomllib
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner

from dmtl.cli.main import cli
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.types import Needs
from dmtl.planner.plan import plan
from dmtl.runtime.local.simulated_async import simulate_async
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import hash_config, parse_config, to_toml
from dmtl.settings.registry import find_component, list_component_names
from tests.support.runs import final, unpacked

DATA = ("--data", "synthetic:rows=20,features=4", "--ranks", "6", "--rounds", "30")
DATA += ("--algorithm", "diffusion", "--topology", "ring")
BASE = {"data": "synthetic:rows=20,features=4", "ranks": 6, "rounds": 30, "algorithm": "diffusion", "topology": "ring"}
FRESH = [name for name in list_component_names("algorithm") if Needs.FRESH in find_component("algorithm", name)().needs]
FLAGS = {
    "lossy": ("--link", "drop=0.2"),
    "slow": ("--slow", "3:10x"),
    "matching": ("--time-varying", "matching"),
    "together": ("--time-varying", "matching", "--join", "1@5", "--split", "0-2|3-5@10-20", "--link", "drop=0.1"),
    "not waiting": ("--transport", "simulated-async", "--slow", "3:10x", "--link", "delay=0.002,drop=0.1"),
}
every = pytest.mark.parametrize("flags", FLAGS.values(), ids=list(FLAGS))


def dmtl(*arguments: str):
    return CliRunner().invoke(cli, list(arguments), catch_exceptions=False)


def run(out: Path, *flags: str):
    done = dmtl("run", *DATA, *flags, "-q", "--out", str(out))
    assert done.exit_code == 0, done.output
    unpacked(out)
    return [read(out / f"rank-{rank:04d}.jsonl") for rank in range(6)]


def read(path: Path) -> list[dict]:
    return [line for line in map(json.loads, path.read_text().splitlines()) if line["event"] == "round"]


def models(out: Path) -> np.ndarray:
    return np.array([final(out, rank)["model.x"] for rank in range(6)])


def report(*arguments: str) -> dict:
    return json.loads(dmtl("check", *DATA, *arguments, "--json").output)


# runs


@every
def test_a_run_is_what_its_own_config_toml_and_its_printed_one_give_again(tmp_path, flags):
    run(tmp_path / "out", *flags)
    config = parse_config(tomllib.loads((tmp_path / "out" / "config.toml").read_text()))
    planned = plan(config)
    nodes = [planned.node(rank) for rank in range(6)]
    late = config.asynchronous
    states = simulate_async(nodes, 30, planned.conditions, config.max_age) if late else run_nodes(nodes, 30)
    assert np.array_equal(models(tmp_path / "out"), [state.x for state in states])
    printed = dmtl("run", *DATA, *flags, "--print-config").stdout
    again = plan(parse_config(tomllib.loads(printed))).config
    assert (to_toml(again), hash_config(again)) == (printed, hash_config(config))


@every
def test_what_hides_or_delays_messages_in_rounds_changes_the_models_and_what_takes_seconds_does_not(tmp_path, flags):
    lines, plain = run(tmp_path / "out", *flags), run(tmp_path / "plain")
    timed = flags[0] in ("--slow", "--pace") or "delay" in flags[1]
    assert np.array_equal(models(tmp_path / "out"), models(tmp_path / "plain")) == timed
    assert all(("clock" in line) == (timed or "simulated-async" in flags) for rank in lines for line in rank)
    assert not any("clock" in line for rank in plain for line in rank)


def test_the_age_of_what_was_heard_is_in_the_files(tmp_path):
    lines = run(tmp_path / "a", "--split", "0-2|3-5@10-20", "--eval-every", "1")
    assert [line["round"] for line in lines[3] if line["round"] and -1 in line["age"]] == [*range(11, 21)]
    assert [line["rejected"] for line in lines[3]][9:13] == [0, 0, 1, 1]
    lines = run(tmp_path / "b", "--join", "3@15", "--eval-every", "1")
    assert {line["loss"] for line in lines[3][:16]} == {lines[3][0]["loss"]}
    assert lines[3][16]["loss"] != lines[3][0]["loss"]


def test_a_partition_with_an_at_sign_is_a_split_and_another_is_one_of_data(tmp_path):
    run(tmp_path / "a", "--partition", "0-2|3-5@10-20", "--partition", "iid")
    run(tmp_path / "b", "--split", "0-2|3-5@10-20", "--partition", "iid")
    config = tomllib.loads((tmp_path / "a" / "config.toml").read_text())
    assert config["splits"] == ["0-2|3-5@10-20"]
    assert config["partition"]["name"] == "iid"
    assert np.array_equal(models(tmp_path / "a"), models(tmp_path / "b"))


def test_the_clock_of_ranks_that_wait_is_the_slowest_and_of_those_that_do_not_their_own(tmp_path):
    waiting = run(tmp_path / "a", "--slow", "3:10x", "--pace", "2", "--topology", "complete", "--link", "delay=1")
    assert [rank[-1]["clock"] for rank in waiting] == [600.0 + (rank != 3) for rank in range(6)]
    alone = run(tmp_path / "d", "--slow", "3:10x", "--pace", "2", "--link", "delay=1", "--algorithm", "local")
    assert [rank[-1]["clock"] for rank in alone] == [60.0 + 540 * (rank == 3) for rank in range(6)]
    going = run(tmp_path / "b", "--slow", "3:10x", "--pace", "2", "--transport", "simulated-async")
    assert [rank[-1]["clock"] for rank in going] == [60.0 + 540 * (rank == 3) for rank in range(6)]
    short = run(tmp_path / "c", "--slow", "3:10x", "--pace", "2", "--transport", "simulated-async", "--seconds", "45")
    assert [rank[-1]["round"] for rank in short] == [22, 22, 22, 2, 22, 22]


def test_a_run_under_every_counted_condition_that_is_resumed_ends_as_if_it_had_gone_straight(tmp_path):
    flags = ("--link", "age=4,drop=0.1", "--split", "0-2|3-5@10-20", "--join", "3@15", "--checkpoint-every", "7")
    run(tmp_path / "straight", *flags)
    out = tmp_path / "out"
    dmtl("run", *DATA, *flags, "--rounds", "14", "-q", "--out", str(out))
    assert dmtl("run", "--resume", str(out), "--rounds", "30", "-q").exit_code == 0
    assert np.array_equal(models(out), models(tmp_path / "straight"))


# identity


def identity(**settings) -> str:
    return hash_config(plan(parse_config({**BASE, **settings})).config)


def test_the_identity_is_that_of_the_numbers():
    base = identity()
    quiet = [
        *({"link": "delay=3,jitter=2"}, {"link": "drop=0"}, {"slow": "3:10x"}, {"pace": 2.0}, {"max_age": 3}),
        {"transport": "simulated"},
    ]
    loud = [
        *({"link": "drop=0.1"}, {"link": "age=3"}, {"splits": ["0-2|3-5@1-2"]}, {"join": "3@4"}),
        *({"time_varying": "matching"}, {"transport": "simulated-async"}),
    ]
    assert {identity(**same) for same in quiet} == {base}
    assert len({base, *(identity(**other) for other in loud)}) == 1 + len(loud)
    assert identity(link="drop=0.1,age=3") == identity(link=" age=3 , drop=.1,delay=4")


def test_where_ranks_do_not_wait_seconds_are_part_of_the_identity():
    base = {"transport": "simulated-async", "slow": "3:10x"}
    others = [
        *({"slow": "3:9x"}, {"link": "delay=1"}, {"link": "jitter=1"}, {"pace": 1.0}, {"max_age": 3}, {"seconds": 5.0}),
        {"transport": "async"},
    ]
    assert len({identity(**base), *(identity(**{**base, **other}) for other in others)}) == 1 + len(others)


# refusals and warnings


REFUSED = [
    ({"algorithm": "pdmm", "link": "age=5"}, "link 'age=5'"),
    ({"algorithm": "pdmm", "transport": "simulated-async"}, "'simulated-async'"),
    ({"transport": "simulated-async", "join": "3@4"}, "join, split"),
    ({"time_varying": "matching", "link": "age=2"}, "link age"),
    ({"seconds": 3.0}, "--seconds"),
    ({"algorithm": "gradient-tracking", "weights": "uniform", "time_varying": "matching"}, "--weights metropolis"),
]


@pytest.mark.parametrize(("settings", "named"), REFUSED, ids=str)
def test_combinations_that_cannot_work_are_refused_with_the_way_out(settings, named):
    with pytest.raises(CompatibilityError) as caught:
        plan(parse_config({**BASE, **settings}))
    sentence = str(caught.value)
    assert named in sentence
    assert "\n" not in sentence
    assert sentence.endswith(".")


def test_every_method_that_needs_fresh_messages_refuses_late_ones():
    for name in FRESH:
        with pytest.raises(CompatibilityError, match=name):
            plan(parse_config({**BASE, "algorithm": name, "link": "age=5"}))


def test_there_are_methods_that_need_fresh_messages():
    assert {"gradient-tracking", "network-lasso", "pdmm", "pairwise-gossip"} <= {*FRESH}


@pytest.mark.parametrize(
    ("flags", "named"),
    [
        (("--link", "drop=2"), "drop=2"),
        (("--split", "0-2|3-6@1-2"), "'6'"),
        (("--partition", "0-2|3-4@1-2"), "rank 5"),
        (("--join", "3"), "RANK@ROUND"),
        (("--slow", "9:2x"), "'9'"),
        (("--pace", "-1"), "pace"),
    ],
)
def test_bad_conditions_are_refused_before_anything_is_written(flags, named, tmp_path):
    with pytest.raises(ConfigError, match=re.escape(named)):
        dmtl("run", *DATA, *flags, "--out", str(tmp_path / "out"))
    assert not (tmp_path / "out").exists()


def warnings(**settings) -> tuple[str, ...]:
    return plan(parse_config({**BASE, **settings})).warnings


def test_methods_that_lost_messages_change_for_good_get_a_warning():
    for name, changed in (("gradient-tracking", True), ("pdmm", False), ("laplacian", False)):
        assert bool(warnings(algorithm=name, link="drop=0.1")) == changed
        assert warnings(algorithm=name, splits=["0-2|3-5@1-2"], join="1@5", time_varying="matching") == ()


def test_a_changing_graph_that_can_give_a_screen_too_few_neighbours_only_is_warned_of(tmp_path):
    least = {"topology": "complete", "screen": "trimmed-mean:b=1"}
    warned = warnings(**least, time_varying="matching")
    assert len(warned) == 1
    assert re.search(r"'trimmed-mean' .* 3 .* 'matching' gives rank 0 at most 1 .* 30", warned[0])
    assert warnings(**least, time_varying="activation:p=0.9") == ()
    (outvoted,) = warnings(**{**least, "screen": "median"}, time_varying="matching")
    assert "'median' withstands no Byzantine one" in outvoted
    schedule = tmp_path / "schedule.txt"
    schedule.write_text("0: 0-1 0-2 0-3\n1: 1-2 1-3\n2: 2-3 2-4 3-5\n3: 4-5\n")
    warned = warnings(**least, time_varying=f"file:{schedule}")
    assert "gives rank 0 at most 3" not in warned[0]
    assert "gives rank 1 at most 2" in warned[0]
