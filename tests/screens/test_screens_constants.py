"""The constants of robustness: |F - sum_H w_j z_j|^2 <= rho B sum_H w_j |z_j|^2, searched for and not exceeded."""

import importlib.util
from pathlib import Path

import numpy as np
import pytest

FILE = Path(__file__).parents[2] / "tests/tools/robustness_constants.py"
spec = importlib.util.spec_from_file_location("robustness_constants", FILE)
constants = importlib.util.module_from_spec(spec)
spec.loader.exec_module(constants)
RULES, Start, ratio, sample = constants.RULES, constants.Start, constants.ratio, constants.sample


@pytest.mark.parametrize("equal", [True, False])
@pytest.mark.parametrize("rule", RULES)
def test_a_search_comes_near_a_proven_constant_and_never_exceeds_it(rule, equal, monkeypatch):
    monkeypatch.setattr(constants, "SIZES", ((1, 3), (2, 7), (3, 8)))
    reached = constants.search(rule, equal, starts=70, steps=80)
    assert 0.7 * RULES[rule] < reached <= RULES[rule] * (1 + 1e-7)


@pytest.mark.parametrize("rule", RULES)
def test_the_constants_hold_for_any_number_of_neighbours_and_with_fewer_byzantine_ones_than_the_budget(rule):
    rng = np.random.default_rng(0)
    for case in range(60):
        b, extra = int(rng.integers(1, 4)), int(rng.integers(0, 7))
        fewer = b > 1 and case % 2 and rule not in ("cs-plus", constants.ORACLE)
        start = sample(rng, b - fewer, b + 1 + extra, case % 4 < 2)
        assert ratio(rule, b, start) <= RULES[rule] * (1 + 1e-7)


def test_the_table_has_the_proven_constant_beside_those_found():
    lines = constants.table({("gts", True): 3.5, ("gts", False): 3.25, ("cs-he", True): 1, ("cs-he", False): 1.5})
    assert lines[2:] == ["| `gts` | 4 | 3.500 | 3.250 |", "| `cs-he` | 1.5625 | 1.000 | 1.500 |"]


@pytest.mark.parametrize("rule", ["gts", "rtc"])
def test_the_worst_case_of_gts_is_a_vector_opposite_to_the_neighbour_that_it_displaces(rule):
    start = Start(np.array([[1.0], [0.0], [0.0]]), np.array([[-0.999]]), np.full(5, 0.2))
    assert ratio(rule, 1, start) == pytest.approx(4, abs=0.01)


def test_the_worst_case_of_the_oracle_is_a_far_vector_and_equal_honest_neighbours_twice_the_radius_away():
    weights = np.array([0.2, 0.64, 0.16])  # tau = 1/2
    start = Start(np.ones((1, 1)), np.array([[-1e9]]), weights)
    assert ratio(constants.ORACLE, 1, start) == pytest.approx(25 / 16)


@pytest.mark.parametrize("b", [1, 2, 3])
def test_with_equal_weights_the_constant_of_cs_plus_is_two_less_one_over_b(b):
    k, rng = 3 * b + 1, np.random.default_rng(b)
    weights = np.full(1 + k, 1 / (1 + k))
    # malicious vectors equal to the local one have 2b - 1 honest neighbours disregarded
    honest = np.array([[1.0]] * (2 * b - 1) + [[0.0]] * (k + 1 - 3 * b))
    assert ratio("cs-plus", b, Start(honest, np.zeros((b, 1)), weights)) == pytest.approx(2 - 1 / b)
    starts = [sample(rng, b, k, True) for _ in range(60)]
    worst = max(starts, key=lambda start: ratio("cs-plus", b, start))
    assert constants.climb("cs-plus", b, worst, rng, 60) <= (2 - 1 / b) * (1 + 1e-9)
