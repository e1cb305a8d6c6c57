"""Settings that are left open get the values that the user would have written, and every entry point says so."""

import numpy as np
import pytest

import dmtl
from dmtl.network.generators import ErdosRenyi, RandomRegular
from dmtl.planner.checked_run import find_powerless_attackers
from dmtl.planner.screening.budget import list_unset_budgets
from dmtl.settings.config import hash_config
from dmtl.settings.registry import list_component_names
from dmtl.settings.specs import make_screen, parse_screen_chain

BUDGETED = [name for name in list_component_names("screen") if any(list_unset_budgets([{"name": name}]))]
ATTACKED = {"topology": "complete", "ranks": 12, "byzantine": 2, "attack": "alie"}
OPEN = {"topology": "random-regular", "byzantine": 2, "screen": "TrMean"}


def plan(**settings):
    usual = {"data": "synthetic:features=3,rows=20", "algorithm": "diffusion", "topology": "ring", "rounds": 30}
    return dmtl.plan(dmtl.load(usual | settings))


@pytest.mark.parametrize("name", BUDGETED)
def test_an_open_budget_is_the_number_of_attackers_by_either_letter(name):
    inferred = plan(**ATTACKED, screen=name)
    assert inferred.screen.capacity(11) == 2
    assert (
        inferred.screen
        == make_screen(parse_screen_chain(f"{name}:b=2", ""))
        == make_screen(parse_screen_chain(f"{name}:f=2", ""))
    )
    (sentence,) = inferred.inferences
    assert "=2, because an honest rank has up to 2 Byzantine neighbours" in sentence


def test_both_letters_at_once_are_refused():
    with pytest.raises(dmtl.ConfigError, match="twice"):
        plan(screen="krum:b=1,f=2")


def test_only_the_open_budgets_of_a_chain_are_inferred():
    chain = plan(**ATTACKED, screen="nnm+trimmed-mean:f=3").config.screen
    assert chain == [{"name": "nnm", "f": 2}, {"name": "trimmed-mean", "b": 3}]


def test_a_budget_counts_neighbours_and_not_all_attackers():
    assert plan(topology="torus:6x6", byzantine=[0, 21], screen="trimmed-mean").screen.b == 1


def test_a_budget_is_no_larger_than_the_graph_allows():
    run = plan(topology="complete", ranks=6, byzantine=3, screen="trimmed-mean", force=True)
    assert run.screen.b == 2
    assert "this graph allows no more, although an honest rank has up to 3" in run.inferences[-1]


def test_the_declared_default_stays_under_force():
    run = plan(**ATTACKED, screen="cs-plus", force=True)
    assert run.screen.b == 1
    assert "keeps its default, cs-plus:b=1" in run.inferences[0]


@pytest.mark.parametrize(
    ("settings", "attack"),
    [
        ({}, "sign-flip"),
        ({"algorithm": "pdmm"}, "sign-flip"),
        ({"algorithm": "auto"}, "forge"),
        ({"algorithm": "trace-norm", "screen": "auto"}, "forge"),
    ],
)
def test_the_default_attack_can_act_on_the_method(settings, attack):
    run = plan(topology="complete", byzantine=2, **settings)
    assert run.config.byzantine[0].attack["name"] == attack
    assert not find_powerless_attackers(run)
    assert any(f"the attack is {attack!r}" in note for note in run.notes)


def test_a_poison_alone_gets_no_attack():
    assert plan(byzantine=1, poison="label-flip").config.byzantine[0].attack is None


@pytest.mark.parametrize("byzantine", [3, "100%", "90%", [0, 1, 2]])
def test_a_run_without_an_honest_rank_is_refused(byzantine):
    with pytest.raises(dmtl.CompatibilityError, match="no rank is honest"):
        plan(ranks=3, byzantine=byzantine, force=True)


@pytest.mark.parametrize("ranks", [2, 3, 5, 7, 8, 21, 200])
def test_random_graphs_have_defaults_for_any_number_of_ranks(ranks):
    for seed in range(10):  # A draw that is not connected would be refused.
        assert {degree for _, degree in RandomRegular().graph(ranks, seed).degree} == {min(6, ranks - 1)}
        assert ErdosRenyi().graph(ranks, seed).number_of_edges() < 2 * ranks * np.log(ranks)


@pytest.mark.parametrize(("graph", "setting"), [("random-regular", "d=6"), ("erdos-renyi", "p=0.78")])
def test_a_run_stores_what_was_inferred_as_if_it_had_been_written(graph, setting):
    inferred = plan(topology=graph, byzantine=1, screen="TrMean")
    written = plan(topology=f"{graph}:{setting}", byzantine=1, attack="sign-flip", screen="trimmed-mean:b=1")
    assert hash_config(inferred.config) == hash_config(written.config)
    assert inferred.topology.text == written.topology.text
    assert len(inferred.inferences) == 4
    assert written.inferences == ()


def simulate():
    run = plan()
    tasks = [run.node(rank).task for rank in range(8)]
    dmtl.simulate("random-regular", tasks, "diffusion", byzantine=2, screen="TrMean", rounds=3)


def estimate():
    x = np.random.default_rng(0).normal(size=(80, 2))
    dmtl.MultiTaskRegressor("laplacian", rounds=3, settings=OPEN).fit(x, x[:, 0], np.arange(80) % 8)


def fit():
    x, y = np.random.default_rng(0).normal(size=(2, 80))
    table = pytest.importorskip("pandas").DataFrame({"x": x, "y": y, "site": np.arange(80) % 8})
    dmtl.fit(table, target="y", task="site", algorithm="laplacian", rounds=3, folds=2, **OPEN)


def spawn():
    def train():
        with dmtl.join(**OPEN) as peer:
            peer.average(np.ones(3))

    dmtl.spawn(train, ranks=8)


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("call", [simulate, estimate, fit, spawn])
def test_every_entry_point_in_python_says_each_inference_once(call, caplog, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    call()
    for text in ("'TrMean' runs as", "the attack is 'sign-flip'", "random-regular:d=6", "trimmed-mean:b=2"):
        assert caplog.text.count(text) == 1
