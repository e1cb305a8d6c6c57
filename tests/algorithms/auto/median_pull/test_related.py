"""With related=true no neighbour has to show that it learns the same, and the other defences stay."""

from functools import cache

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.median_pull.method import MedianPull
from dmtl.settings.config import select_result_settings
from tests.algorithms.auto.median_pull.test_median_pull import make_sites

RELATED = "auto:related=true"
ADVICE = 'say so by method="auto:related=true", or train one model by method="average" with screen="auto".'
pytestmark = pytest.mark.filterwarnings("ignore:beyond the guarantee")


@cache
def train_heads(method, attack=None, has_judge=False):
    """Return the heads of six honest sites with 10 rows of 384 features, and their mean error rate."""
    rng = np.random.default_rng(0)
    y = rng.choice([-1.0, 1.0], (7, 410))
    x = rng.normal(size=(7, 410, 384)) + y[..., None] * rng.normal(size=384) / 15

    def train():
        with dmtl.join(topology="complete", method=method) as peer:
            rows = y[peer.rank, :10, None] * x[peer.rank, :10]
            w = np.zeros(384)
            for step in range(13):
                w += 0.002 * bool(step) * rows.T @ (1 / (1 + np.exp(rows @ w)))
                peer.average(w, judge=(lambda: np.ones(8)) if has_judge else None)
        return w

    heads = np.array(dmtl.spawn(train, ranks=7, **({"byzantine": [6], "attack": attack} if attack else {}))[:6])
    return heads, np.mean(y[:6, 10:] * np.einsum("srf,sf->sr", x[:6, 10:], heads) < 0)


@pytest.mark.filterwarnings("ignore:rank . has used no neighbour")
@pytest.mark.parametrize(("attack", "min_share"), [(None, 0.8), ("ipm", 0.7), ("gaussian:sigma=100", 0.7)])
def test_heads_whose_updates_are_mostly_noise_gain_as_by_averaging(attack, min_share):
    alone, average, related = (train_heads(*run)[1] for run in (["auto:0"], ["average"], [RELATED, attack]))
    assert alone - related > min_share * (alone - average) > 0.05


def test_chunks_and_whole_messages_give_the_same_bits():
    assert np.array_equal(train_heads(RELATED, None)[0], train_heads(RELATED, has_judge=True)[0])


def test_a_loop_that_stays_alone_for_lack_of_agreement_names_the_ways_out(capsys):
    with pytest.warns(UserWarning, match="used no neighbour.*" + ADVICE):
        train_heads.__wrapped__("auto")
    assert capsys.readouterr().err.count(ADVICE) == 7


@pytest.mark.parametrize(("method", "slow_pace"), [(RELATED, 0.1), ("auto", 1.0)])
def test_a_loop_gets_no_such_advice_if_it_has_the_setting_or_follows(method, slow_pace, capsys):
    def train():
        with dmtl.join(topology="complete", method=method) as peer:
            w = np.zeros(600)
            peer.average(w)
            for seed in (0, 1 + peer.rank):
                w += (slow_pace if peer.rank else 1) * np.random.default_rng(seed).standard_normal(600)
            peer.average(w)

    dmtl.spawn(train, ranks=3)
    said = capsys.readouterr().err
    assert ("rank 0 stayed alone" in said) == (slow_pace < 1)  # The check of the pace stays.
    assert "related=true" not in said


@pytest.mark.every_case
@pytest.mark.parametrize(
    "method", ["auto:step_size=0.005", "median-pull:step_size=0.005", "median-pull:step_size=0.005,hold_out=0.2"]
)
def test_a_run_pulls_towards_neighbours_that_its_rows_or_cosines_would_reject(method):
    def get_sent_models(method):
        run = dmtl.simulate("complete", make_sites(10)[:4], method, rounds=3, every=3, force=True)
        return np.array([state.model.psi for state in run.states])

    assert (
        get_sent_models(f"{method},related=true").std(axis=0).mean() < 0.9 * get_sent_models(method).std(axis=0).mean()
    )


def test_a_run_still_gives_no_trust_to_a_negated_network():
    method = MedianPull(1, step_size=0.005, checks=True, trust_majority=True, related=True)
    run = dmtl.simulate("complete", make_sites()[:5], method, byzantine={4: "sign-flip"}, rounds=1)
    assert run.states[0].model.probes[0].related.tolist() == [1, 1, 1, 0]


def plan(algorithm, **settings):
    return dmtl.plan(dmtl.load({"data": "digits", "ranks": 4, "algorithm": algorithm, **settings}))


def test_the_setting_enters_the_digest_only_if_it_is_true():
    def get_digested_method(algorithm):
        return select_result_settings(plan(algorithm, task="mlp").config)["algorithm"]

    assert "related" not in get_digested_method("auto:step_size=0.003")
    assert get_digested_method("auto:step_size=0.003,related=true")["related"] is True


def test_a_linear_run_says_that_the_setting_has_no_effect(caplog):
    dmtl.simulate("complete", data="synthetic:tasks=4,features=2", algorithm=RELATED)
    assert "needs no related=true" in caplog.text


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("framework", ["lightning", "transformers"])
def test_both_callbacks_bring_the_sites_closer(framework, tmp_path):
    pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    from tests.peer import test_callbacks as callbacks

    def measure_spread(method):
        results = getattr(callbacks, f"with_{framework}")(tmp_path / str(len(method)), method)
        return np.std(results[0] if framework == "transformers" else results, axis=0).mean()

    assert measure_spread(RELATED) < measure_spread("auto")
