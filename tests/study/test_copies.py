"""A copy of a built-in rule gives the original's result, or the table says why not, and its advice makes them equal."""

import re
from functools import partial
from itertools import product

import numpy as np
import pytest

import dmtl
from dmtl.cli.leaderboard import run_board
from dmtl.planner.checks.payload import bypasses_aggregate
from dmtl.settings.config import hash_config, to_toml
from dmtl.study import leaderboard
from dmtl.study._comparison import SCREENING
from dmtl.study._mpi_run import run_on_mpi
from dmtl.study.runs import run_once
from tests.core.test_vacancies import compare
from tests.study import own_rules

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

OWN = f"{own_rules.__file__}:"
OPTIONS = {"data": "synthetic:rows=20,features=4", "ranks": 8, "topology": "complete", "rounds": 6, "byzantine": 1}
BUDGET, ROWS, TRUST = "in the budget", "in the rows that", "adaptive-gossip read"
STEPS = "To make them equal, state one"
COPIES = [
    ("median", "median"),
    ("median", "TrustingMedian"),
    ("trimmed-mean:b=2", "trim:b=2"),
    ("krum:f=2", "krum:f=2"),
    ("krum:f=2", "SubKrum:f=2"),
    ("centred-clipping:tau=0.3", "Clipping:tau=0.3"),
    ("centred-clipping:tau=0.3", "SubClipping:tau=0.3"),
    ("average", "weighted_mean"),
]
FAULTS = {
    "lost": {"link": "drop=0.3"},
    "withheld": {"attack": "silent"},
    "invalid": {"attack": f"{OWN}flicker"},
    "changing": {"time_varying": "activation:p=0.3"},
    "renormalised": {"link": "drop=0.3", "algorithm": "local-gossip:step_size=0.05"},
    "trust": {"attack": "ipm", "algorithm": "laplacian:strength=auto", "personalise": True},
    "classes": {"data": "digits", "algorithm": "laplacian:strength=auto", "rounds": 2},
}


def study(setting, values, **options):
    """Return whether all cells of a study have the same losses, and its notes."""
    options = OPTIONS | {"algorithm": "diffusion:step_size=0.1", "eval_every": 100} | options
    options.pop(setting, None)
    result = dmtl.run_study({setting: values}, seeds=1, **options)
    runs = result.runs[~result.runs.byzantine.astype(bool)]
    first, *others = (runs[runs[setting] == value].train_loss.to_numpy(float) for value in values)
    assert len(first)
    return all(np.allclose(first, other, rtol=1e-8) for other in others), " ".join(str(result).split())


@pytest.mark.parametrize(
    ("screens", "fault"),
    [(screens, fault) for screens, fault in product(COPIES, FAULTS) if fault != "classes" or screens == COPIES[0]],
    ids=lambda value: value if isinstance(value, str) else value[1],
)
def test_a_copy_is_equal_or_the_table_names_the_setting_that_makes_it_so(screens, fault):
    screens = [screens[0], OWN + screens[1]]
    is_equal, notes = study("screen", screens, **FAULTS[fault], equal_screens=False)
    assert is_equal or "--set equal_screens=true" in notes
    is_equal, notes = study("screen", screens, **FAULTS[fault])
    assert is_equal
    assert not any(text in notes for text in (BUDGET, ROWS, TRUST))


@pytest.mark.parametrize(
    ("screens", "options", "expected"),
    [
        (["median", f"{OWN}median", "krum", f"{OWN}trim"], {}, []),
        ([f"{OWN}median", f"{OWN}trim"], FAULTS["lost"], []),
        (["average", f"{OWN}median"], FAULTS["lost"], []),
        (["median", "krum"], FAULTS["trust"], []),
        (["median", f"{OWN}median"], {"algorithm": "laplacian:strength=auto"}, []),
        (["krum:f=1", f"{OWN}trim:b=2"], {}, []),
        (["krum:f=2", f"{OWN}trim"], {}, [BUDGET]),
        (["median", f"{OWN}median"], FAULTS["invalid"], [ROWS]),
        (["krum", f"{OWN}krum"], {"algorithm": "laplacian:strength=auto"}, [TRUST]),
    ],
)
def test_a_table_names_only_the_differences_that_it_has(screens, options, expected):
    _, notes = study("screen", screens, **options, equal_screens=False)
    assert [text for text in (BUDGET, ROWS, TRUST) if text in notes] == expected


def test_the_budget_that_the_note_advises_makes_open_budgets_equal(tmp_path):
    options = {"ranks": 12, "topology": "random-regular:d=4", "byzantine": 4}
    is_equal, notes = study("screen", ["trimmed-mean", f"{OWN}trim"], **options, out=tmp_path)
    assert not is_equal
    assert "budget" in (tmp_path / "table.tex").read_text().partition("footnotesize")[2]
    assert "That can raise errors where more neighbours attack." in notes
    advice = re.search(r"values of --over, as in (\S+) and (\S+)\.", notes).groups()
    is_equal, notes = study("screen", [*advice], **options)
    assert is_equal
    assert BUDGET not in notes


def test_the_step_that_the_note_advises_makes_a_method_equal_to_its_copy():
    options = {"data": "digits", "ranks": 10, "byzantine": 2, "rounds": 2, "screen": "median"}
    assert study("algorithm", ["diffusion", f"{OWN}Gossip"], **options)[0]
    is_equal, notes = study("algorithm", ["diffusion", f"{OWN}UndeclaredGossip"], **options)
    assert not is_equal
    advice = re.search(r"values of --over, as in (\S+) and (\S+)\.", notes).groups()
    is_equal, notes = study("algorithm", [*advice], **options)
    assert is_equal
    assert STEPS not in notes


def test_the_step_that_the_note_advises_makes_the_average_equal_to_its_copy():
    screens = ["average", f"{OWN}weighted_mean"]
    options = {"data": "produc", "tasks": "0-7", "algorithm": "diffusion", "equal_screens": False}
    is_equal, notes = study("screen", screens, **options)
    assert not is_equal
    assert study("screen", screens, **options | {"equal_screens": True})[0]
    assert study("screen", screens, **options | {"algorithm": re.search(r"as in --algorithm (\S+)\.", notes)[1]})[0]


def test_the_trial_of_a_method_has_its_default_step():
    is_equal, notes = study("algorithm", ["diffusion", f"{OWN}Gossip"], screen="median", personalise=True)
    assert is_equal
    assert STEPS not in notes
    topology = dmtl.plan(dmtl.Config(), ranks=4).topology
    assert bypasses_aggregate(own_rules.Gossip(is_careless=True), topology)
    assert not bypasses_aggregate(own_rules.Gossip(), topology)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        (f"{OWN}krum", f"{OWN}krum:f=2"),
        (f"{OWN}krum:scale=2", f"{OWN}krum:scale=2,f=2"),
        (f"nnm+{OWN}trim", f"nnm:f=2+{OWN}trim:b=2"),
        (f"{OWN}SubKrum", f"{OWN}SubKrum:f=2"),
        ("multi-krum:q=3", "multi-krum:q=3,f=2"),
        *((name, name) for name in (f"{OWN}krum:f=1", f"{OWN}krum:1", f"{OWN}median", "krum:b=1")),
    ],
)
def test_the_leaderboard_fills_open_budgets(name, expected):
    assert leaderboard.SCREENS.complete_spec(name) == expected


def test_a_copy_has_the_error_of_its_original_on_the_leaderboard(tmp_path):
    board = leaderboard.SCREENS
    entries = [(board.complete_spec(name), "uneven digits", "ipm") for name in ("krum", f"{OWN}krum")]
    runs = [(entry, board.make_run_options(entry, board.seeds[0]) | {"rounds": 5}) for entry in entries]
    original, copy = run_board(runs, tmp_path, 1).values()
    assert original == copy
    assert all(board.complete_spec(row) == row for row, _, _ in board.read_published_errors())


def test_the_setting_is_stored_only_if_it_is_stated():
    assert "equal_screens" not in to_toml(dmtl.Config())
    assert "equal_screens = true" in to_toml(dmtl.Config(equal_screens=True))
    assert hash_config(dmtl.Config(equal_screens=True)) != hash_config(dmtl.Config())


def test_arrays_take_the_setting():
    arrays = [(X, X @ [2, -1]) for X in np.random.default_rng(0).normal(size=(6, 10, 2))]
    options = {"link": "drop=0.3", "rounds": 5, "equal_screens": True}
    models = [
        dmtl.simulate("complete", arrays, screen=screen, **options).models for screen in ("median", own_rules.median)
    ]
    np.testing.assert_allclose(*models)


def test_a_loop_of_the_user_takes_the_setting():
    def train(screen):
        with dmtl.join(topology="complete", screen=screen, link="drop=0.3", equal_screens=True) as peer:
            return peer.average(np.array([float(peer.rank)])).item()

    np.testing.assert_allclose(*(dmtl.spawn(partial(train, screen), 6) for screen in ("median", own_rules.median)))


@pytest.mark.parametrize("screen", ["average", "median", "nnm:f=1+krum", "step-clipping", "loss-weighted"])
def test_batches_fill_all_slots_as_single_ranks_do(screen):
    settings = {"data": "synthetic:rows=12,features=3", "ranks": 24, "topology": "erdos-renyi:p=0.3", "rounds": 4}
    links = {"link": "drop=0.2", "time_varying": "activation:p=0.6", "force": True, "equal_screens": True}
    plan = dmtl.plan(dmtl.load(settings | links | {"algorithm": "local-gossip", "screen": screen}))
    assert compare(plan.nodes(range(24)), 4)


@pytest.mark.mpi
@pytest.mark.parametrize("equal_screens", [None, True])
def test_mpi_ranks_fill_and_record_the_rows_of_one_process(equal_screens):
    settings = {"data": "synthetic:rows=20,features=3", "ranks": 4, "topology": "complete", "rounds": 6}
    settings |= {"screen": "median", "link": "drop=0.3", "equal_screens": equal_screens}
    on_ranks = run_on_mpi("", settings | {"transport": "sync"})
    simulated = run_once("", settings)
    copy = run_once("", settings | {"screen": f"{OWN}median"})
    assert on_ranks.taken[SCREENING] == simulated.taken[SCREENING] != {}
    losses = [[row["loss"] for row in run.rows] for run in (on_ranks, simulated, copy)]
    assert losses[0] == losses[1]
    assert np.allclose(losses[0], losses[2]) == bool(equal_screens)
