"""The value ``attack=standard``, and the table and figure of the worst attack."""

import numpy as np
import pandas as pd
import pytest
import tomli_w

from dmtl import ConfigError, load, plan, run_study, simulate
from dmtl.cli._docstrings import read_page
from dmtl.cli.show import KNOWLEDGE, read_knowledge
from dmtl.cli.study import parse_study
from dmtl.settings.options import name_setting
from dmtl.settings.registry import list_component_names
from dmtl.study import runs
from dmtl.study._suite import FORGERIES, STANDARD_ATTACKS, find_identical_attacks
from tests.support.commands import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

SMALL = {"data": "synthetic:clusters=1,rows=20,features=2", "ranks": 5, "topology": "complete", "rounds": 3}
REPEATS = ("forge:aim=pull", "forge:aim=echo")
IDLE = "sleeper:t0=9"


@pytest.fixture(scope="module")
def study():
    return run_study({"attack": ["standard", IDLE], "screen": ["average", "median"]}, byzantine=1, seeds=3, **SMALL)


def test_the_suite_is_small_and_knows_no_victims_rows():
    assert len(STANDARD_ATTACKS) <= 16
    for name in {spec.partition(":")[0] for spec in STANDARD_ATTACKS} - {*list_component_names("poison")}:
        assert read_knowledge(read_page("attack", name)) in (KNOWLEDGE["own"], KNOWLEDGE["rushing"])


@pytest.mark.parametrize("text", ["attack = 'standard'", "[over]\nattack = ['alie', 'standard', 'none']"])
def test_a_file_names_the_suite_and_no_attack_runs_twice(text, tmp_path):
    (tmp_path / "study.toml").write_text(text)
    assert parse_study(str(tmp_path / "study.toml"), (), 1)[0].over["attack"] == ["none", *STANDARD_ATTACKS]


@pytest.mark.parametrize(
    ("setting", "stated", "kept"),
    [
        ("attack", {"byzantine": 1}, {}),
        ("attack", {"byzantine": 1, "attack": "ipm"}, {}),
        ("poison", {"byzantine": 1, "poison": "label-flip"}, {}),
        ("poison", {"byzantine": 1, "poison": "label-flip", "attack": "drag"}, {"byzantine": 1, "attack": "drag"}),
        ("compress", {"compress": "top-k"}, {}),
    ],
)
def test_the_value_none_also_leaves_out_what_a_settings_file_states(setting, stated, kept, tmp_path):
    (tmp_path / "run.toml").write_text(tomli_w.dumps(SMALL | stated | {"algorithm": "diffusion"}))
    options = ("--over", f"{setting}=none", "--seeds", "1", "--jobs", "1", "--out", str(tmp_path / "study"))
    assert dmtl("study", "--config", str(tmp_path / "run.toml"), *options).code == 0
    errors = pd.read_csv(tmp_path / "study/results.csv").query(f"{name_setting(setting)} == 'none'").test_rmse
    expected = run_study({"algorithm": ["diffusion"]}, seeds=1, **SMALL, **kept).runs
    np.testing.assert_allclose(errors, expected.test_rmse)


def test_a_varied_setting_overrides_an_assignment_of_the_same_setting():
    assigned = run_study({"screen": ["none", "median"]}, assignments="screen=median", seeds=1, **SMALL).runs
    plain = run_study({"screen": ["none", "median"]}, seeds=1, **SMALL).runs
    assert assigned.test_rmse.tolist() == plain.test_rmse.tolist()


def test_labels_neither_call_up_the_suite_nor_replace_its_attacks():
    assert {*run_study({"attack": {"standard": "ipm"}}, byzantine=1, seeds=1, **SMALL).runs.attack} == {"standard"}
    with pytest.raises(ConfigError, match="another label"):
        run_study({"attack": {"all": "standard", "alie": "ipm"}}, byzantine=1, **SMALL)


@pytest.mark.parametrize("screen", ["average", "median"])
def test_a_row_has_no_attack_and_the_worst_by_the_mean_over_seeds(study, screen):
    rows = study.runs[study.runs.screen == screen]
    means = rows[~rows.groupby(["seed", "rank"]).byzantine.transform("any")].groupby("attack").test_rmse.mean()
    worst = means.drop("none").idxmax()
    assert study.summary().set_index("screen").loc[screen, "mean"].tolist() == pytest.approx(
        means[["none", worst]].tolist()
    )
    for form in ("text", "latex"):
        assert f"({worst})" in study.table(format=form)
    assert "(" not in next(line for line in str(study).splitlines() if line.startswith("alone"))
    assert "(none)" not in str(study)
    assert "identical" not in str(study)


def test_the_notes_do_not_ascribe_one_poison_to_all_cells(study):
    assert "Attack: byzantine=1." in " ".join(study.notes)


def test_the_figure_has_all_attacks_and_marks_those_that_could_not_act(study):
    (axes,) = study.plot().axes
    labels = [label.get_text() for label in axes.get_yticklabels()]
    assert labels == ["none", *(name for name in STANDARD_ATTACKS if name not in REPEATS), IDLE]
    marks = [height for line in axes.lines if "not act" in line.get_label() for height in line.get_ydata()]
    assert [labels[round(height)] for height in marks] == [IDLE, IDLE]


def test_the_axis_holds_the_intervals_of_three_seeds(study):
    (axes,) = study.plot("test_rmse", where={"attack": "none", "screen": "average"}).axes
    (low, _), (high, _) = axes.collections[0].get_segments()[0]
    assert axes.get_xlim()[0] < low < high < axes.get_xlim()[1]


def test_varied_attackers_gain_a_column_without_any_and_a_log_shows_progress(tmp_path, monkeypatch):
    monkeypatch.setattr(runs, "_PROGRESS_SECONDS", 0)
    options = [f"--{name}={value}" for name, value in (SMALL | {"out": tmp_path, "seeds": 1, "jobs": 1}).items()]
    done = dmtl("study", *options, "--algorithm=diffusion", "--over", "attack=standard", "--over", "byzantine=1")
    assert "finished run 2 of" in done.stderr
    head, _, row, *_ = done.stdout.splitlines()
    assert head.split() == ["algorithm", "byzantine=0", "byzantine=1"]
    assert sum(row.count(f"({name})") for name in STANDARD_ATTACKS) == 1
    assert dmtl("report", str(tmp_path)).stdout == done.stdout


VOID = '''
from dataclasses import dataclass
from dmtl import Attack

@dataclass(frozen=True)
class Void(Attack):
    """An attack of which only a call shows that it has no model."""

    def __call__(self, outbox, inbox, memory, task, view):
        return outbox * float("nan"), memory
'''


def test_an_attack_without_a_model_had_no_way_to_act(tmp_path):
    options = SMALL | {"algorithm": "auto", "rounds": None, "byzantine": 1, "seeds": 1}
    (tmp_path / "void.py").write_text(VOID)
    current = run_study({"attack": {"alie": "alie", "void": f"{tmp_path}/void.py:Void"}}, **options)
    assert "For attack=void, the attack had no way to act" in " ".join(current.notes)


def test_identical_attacks_run_once_and_the_table_says_so(study):
    assert len(study._grid.references) == 2 * 3 * (len(STANDARD_ATTACKS) + 2 - len(REPEATS))
    assert "forge:aim=echo are the same attack here, which ran once." in " ".join(str(study).split())
    assert "aim of forge" not in " ".join(study.notes)


@pytest.mark.parametrize("method", ["diffusion", "median-pull", "empirical-bayes", "mixed-model"])
def test_attacks_are_called_identical_if_they_give_the_same_models(method):
    options = {"data": SMALL["data"], "ranks": 5, "algorithm": method, "byzantine": 1}
    options |= {} if method == "mixed-model" else {"rounds": 12}
    first_attacks = {}
    repeats = find_identical_attacks(plan(load(options | {"topology": "complete"})))
    for attack in FORGERIES:
        models = simulate("complete", attack=attack, twin=False, baseline=False, **options).models
        assert first_attacks.setdefault(models.tobytes(), attack) == repeats.get(attack, attack)


def test_large_noise_exposes_a_small_budget(tmp_path):
    settings = SMALL | {"out": tmp_path, "seeds": 1, "jobs": 1, "byzantine": 2, "screen": "trimmed-mean:b=1"}
    command = ["study", "--over=attack=standard", *(f"--{name}={value}" for name, value in settings.items())]
    assert "(gaussian:sigma=100)" in dmtl(*command).stdout


def test_the_suite_harms_a_neural_network_from_inside_its_screen():
    job = {"data": "digits", "ranks": 8, "byzantine": [6, 7], "partition": "dirichlet:alpha=0.5", "test_set": "common"}
    job |= {"loss": "mlp:hidden=16,batch=8", "algorithm": "diffusion:step_size=0.3", "screen": "ios", "rounds": 40}

    def measure_error(attack):
        result = simulate("complete", attack=attack, every=40, twin=False, baseline=False, **job)
        return result.summary().query("not byzantine").test_error.mean()

    silent_error = measure_error("silent")
    assert any(measure_error(attack) > 2.5 * silent_error for attack in reversed(STANDARD_ATTACKS))


def refuse_noise(rows):
    assert abs(rows).max() < 20
    return np.median(rows, axis=0)


def test_a_screen_that_fails_under_one_attack_gets_no_star():
    over = {"attack": ["ipm", "gaussian:1000"], "screen": {"own": refuse_noise, "bad": lambda rows: 0 * rows[0] + 99}}
    study = run_study(over, byzantine=1, seeds=3, algorithm="diffusion", **SMALL)
    cells = study.summary(rows="screen", worst="attack", where={"screen": ["own", "bad"]})
    assert cells.failed.max() == 3
    assert not cells.best.any()


def test_many_screens_give_a_sorted_heat_map_that_marks_divergence_and_failure():
    screens = {"own": refuse_noise, "wild": lambda rows: 1e200 * rows[0]}
    screens |= {name: name for name in ("average", "median", "krum", "faba")}
    over = {"attack": ["ipm", "gaussian:1000"], "screen": screens}
    study = run_study(over, byzantine=1, seeds=1, algorithm="diffusion", **SMALL)
    (axes,) = study.plot().axes
    labels = [label.get_text() for label in axes.get_yticklabels()]
    texts = np.reshape([text.get_text().rstrip("†") for text in axes.texts], (-1, 2))
    assert labels[-2:] == ["wild", "own"]
    assert texts[-2:, 1].tolist() == ["diverged", "failed"]
    worst = study.summary().groupby("screen")["mean"].max()[labels[:-2]]
    assert texts[:-2].astype(float).max(axis=1) == pytest.approx(sorted(worst), rel=0.01)
    assert not study.plot(where={"screen": [*screens][1:]}).axes[0].images


def test_a_diverged_share_is_drawn_and_its_real_number_is_stated():
    options = SMALL | {"algorithm": "diffusion", "screen": lambda rows: rows.max(axis=0) ** 3}
    study = run_study({"byzantine": [0, "40%", "45%"]}, attack="constant:1e30", seeds=1, **options)
    assert "45% means 2 of 5 ranks" in study.table(format="markdown")
    assert "40% means" not in study.table(format="markdown")
    assert any("diverged" in line.get_label() for line in study.plot().axes[0].lines)


def test_the_average_of_a_defended_method_is_not_shown_as_undefended(study):
    defended = run_study({"screen": ["average", "median"]}, algorithm="empirical-bayes", seeds=1, **SMALL)
    assert "empirical-bayes has a built-in one" in " ".join(defended.notes)
    assert "built-in" not in " ".join(study.notes)
