"""A run prints its best remedy once, is judged by one metric, and fails if a model has exploded."""

import numpy as np
import pandas as pd
import pytest

from dmtl import DivergedError, simulate
from dmtl.results.scores.defence_table import Influence, RankWeight
from dmtl.results.verdict.verdict import Threat, judge_attack
from tests.support.commands import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

JUMP = """
from dmtl.algorithms import Diffusion

class Jump(Diffusion):
    stackable = False

    def step(self, state, inbox, mix, task, view):
        return state._replace(x=0 * state.x + 1e40)
"""


@pytest.mark.parametrize(
    ("options", "remedy", "others"),
    [
        ("--algorithm dmtrl", "--screen auto turns its defence on", ["topology"]),
        ("--algorithm resilient-mtl:rule=average", "Use rule=loss", ["topology"]),
        ("--topology complete --screen trimmed-mean:b=1", "Raise b", ["Try", "edges"]),
        ("--topology hypercube --screen trimmed-mean:b=2", "Lower b or add edges", ["Try"]),
        ("--screen trimmed-mean:b=1", "Add edges", ["Lower"]),
        ("--algorithm laplacian:strength=1 --screen median", "Try the topology", ["edges"]),
        (
            "--algorithm laplacian:strength=1 --screen median --attack sleeper:t0=9",
            "Give an earlier round",
            ["topology"],
        ),
    ],
)
def test_an_attacked_run_prints_its_best_remedy(options, remedy, others, tmp_path):
    start = "run --ranks 8 --algorithm diffusion --topology ring --byzantine 2,6 --rounds 3"
    text = dmtl(*start.split(), *options.split(), "--out", str(tmp_path)).stderr
    assert remedy in text
    assert not any(other in text for other in others)


def test_a_run_of_one_common_model_recommends_auto_once(tmp_path):
    printed = dmtl("run", "--algorithm", "diffusion", "--topology", "ring", "--out", str(tmp_path)).stderr
    assert printed.count("--algorithm auto") == 1


@pytest.mark.parametrize("every", [1, 4])
def test_an_explosion_is_a_divergence_however_often_it_is_evaluated(every, tmp_path):
    (tmp_path / "jump.py").write_text(JUMP)
    method = f"{tmp_path}/jump.py:Jump"
    code, _, _ = dmtl(*f"run --rounds 4 --eval-every {every} --algorithm {method} --out {tmp_path}/run".split())
    assert code == 3
    with pytest.raises(DivergedError):
        simulate("ring", data="synthetic", algorithm=method, rounds=4, every=every)


@pytest.mark.parametrize(("auc", "ending"), [(0.8, "than silence"), (0.701, "left little gain"), (0.6, "left no gain")])
def test_the_auc_decides_whether_a_gain_is_left(auc, ending):
    influence = Influence(0.5, "test_error", 0.06, 0.06, test_rows=1000)
    ranks = RankWeight(0, "", False, 1, "", influence), RankWeight(1, "", True, 0.5, "")
    threat = Threat("push", "", "", "a bound", False, {0: [1]})
    baselines = {0: {"test_error": 0.06, "test_auc": 0.7}}
    assert judge_attack(threat, "median", ranks, baselines, {0: auc}).outcome.endswith(ending)


def test_python_shows_the_auc_of_rare_classes_and_does_not_miss_its_own_attackers():
    rng = np.random.default_rng(0)
    frame = pd.DataFrame(rng.normal(size=(2400, 4)), columns=[*"abcd"])
    frame = frame.assign(y=frame.a + 2 * rng.normal(size=2400) > 3.2, site=np.arange(2400) % 8)
    options = {"target": "y", "task": "site", "test": 0.8, "algorithm": "auto", "byzantine": [1]}
    result = simulate("complete", data=frame, attack="label-flip", **options)
    means = result.summary().query("not byzantine").mean()
    text = str(result)
    assert f"test AUC: {means.test_auc:.3f}; {means.alone_auc:.3f} alone" in text
    assert means.auc_gain > 0.02
    assert means.test_error > 0.98 * means.alone
    assert "gain" not in result.defence.outcome
    assert text.index("without attack") < text.index("test log loss")
    assert not simulate("complete", data=frame, attack="silent", **options).warnings


def test_an_attacked_run_says_why_auto_leaves_the_mixed_model(tmp_path):
    options = f"--ranks 4 --byzantine 1 --algorithm auto --screen median --rounds 2 --no-twin --out {tmp_path}"
    assert "because a screen of messages was given" in dmtl("run", *options.split()).stderr


def test_the_check_of_auto_fits_on_a_screen_and_its_json_is_whole():
    command = "check", "--data=exam", "--tasks=0-9", "--topology=complete", "--byzantine=2", "--algorithm=auto"
    text = dmtl(*command).stdout
    assert len(text.splitlines()) <= 40
    assert "verdict" in text
    assert "agreement" not in text
    assert "agreement" in dmtl(*command, "--json").stdout


def test_the_columns_of_the_leaderboard_have_different_names():
    text = dmtl("leaderboard").stdout
    assert text.count("uneven (r)") == text.count("schools (r)") == 1
