"""Functions and callable objects as attacks."""

from dataclasses import dataclass
from functools import partial

import numpy as np
import pytest

import dmtl
from dmtl.settings.user_code import as_component
from tests.support.one_round import attacked, messages, view

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

JOB = {"data": "synthetic:rows=20,features=3", "ranks": 7, "algorithm": "diffusion", "byzantine": [0, 1], "rounds": 4}


def run(attack, **options):
    return dmtl.simulate("complete", attack=attack, baseline=False, twin=False, **JOB | options)


def negate(rows, eps=0.1):
    return -eps * rows.mean(axis=0)


def drag(rows, victim=None, r=0.02):
    rows[:] = np.nan
    victim += r * (10 - victim)
    return victim


@dataclass
class Fade:
    calls: int = 0

    def __call__(self, rows):
        self.calls += 1
        return rows.mean(axis=0) / self.calls


fade = Fade()


@pytest.mark.parametrize(
    ("function", "name", "options"),
    [
        (negate, "ipm", {}),
        (partial(negate, eps=2), "ipm:eps=2", {"algorithm": "gradient-tracking"}),
        (f"{__name__}:negate:eps=2", "ipm:eps=2", {"algorithm": "mixed-model", "rounds": 0}),
        (drag, "drag", {"algorithm": "pdmm"}),
        (f"{__name__}:drag:0.5", "drag:0.5", {"link": "drop=0.4"}),
    ],
)
def test_a_function_gives_the_models_of_the_built_in_attack(function, name, options):
    np.testing.assert_array_equal(run(function, **options).models, run(name, **options).models)


def test_an_attacker_without_honest_sources_has_its_own_vector():
    attack = as_component("attack", negate, "mine:negate")(eps=1)
    np.testing.assert_array_equal(attacked(attack, messages(), view(sources=(5,)))[0], -messages()[2])


def test_each_rank_has_its_own_copy_of_an_object():
    assert [state.attack.function.calls for state in run(fade).states[:2]] == [4, 4]
    assert fade.calls == 0


def test_a_study_tells_functions_apart_and_counts_a_broken_one_as_failed():
    attacks = [negate, partial(negate, eps=5), "ipm", lambda rows: rows]
    study = dmtl.run_study({"attack": attacks}, seeds=1, topology="complete", **JOB)
    errors = study.runs.groupby("attack").test_rmse.mean().dropna()
    assert errors["ipm"] == errors["tests:negate"] != errors["tests:negate:eps=5"]
    assert len(errors) == 3
    assert "failed" in str(study)


@pytest.mark.parametrize(("attack", "message"), [(partial(negate, eps=2), -9), ("rewind", 3 - 4.5)])
def test_an_own_loop_is_attacked(attack, message):
    def train():
        with dmtl.join(topology="complete", byzantine=[2], attack=attack) as peer:
            return peer.average(np.array([3.0 + 3 * peer.rank])).item()

    assert dmtl.spawn(train, ranks=3)[0] == pytest.approx((3 + 6 + message) / 3)


@pytest.mark.parametrize(
    ("attack", "message"),
    [
        (np.median, r"the attack 'median' returned the shape \(\) for rows of the shape \(5, 4\)"),
        (lambda rows: rows[:1], r"returned the shape \(1, 4\)"),
        (lambda rows: None, "the type NoneType"),
        (lambda rows: rows[0] * 1j, "the type complex"),
        (lambda rows: rows[99], "the attack '<lambda>' failed .* IndexError"),
        (lambda rows, tau: rows[0], "needs 'tau'"),
        (lambda rows, rushing=False: rows[0], "reserved"),
    ],
)
def test_a_broken_attack_ends_the_run(attack, message):
    with pytest.raises(dmtl.ConfigError, match=message):
        run(attack, screen="median")


def test_a_failure_at_the_seal_ends_the_run_even_if_it_would_not_recur():
    divisors = iter(range(10**6))
    with pytest.raises(dmtl.ConfigError, match="ZeroDivisionError"):
        run(lambda rows: rows[0] * (1 / next(divisors)), algorithm="mixed-model", rounds=0)
