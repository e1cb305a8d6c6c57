"""The planner keeps the request, records its decisions, and never replaces a setting or a defence silently."""

import tomllib
from dataclasses import dataclass, replace

import msgspec
import numpy as np
import pytest

import dmtl
from dmtl import Config, plan
from dmtl.algorithms import Laplacian
from dmtl.cli.check import build_check_sections
from dmtl.planner.common.decisions import Decision, DecisionLog
from dmtl.planner.common.termination import MIN_FIXED_ROUNDS
from dmtl.planner.derived.twin_plan import plan_twin
from dmtl.results.verdict.advice import advise_if_worse_than_alone
from dmtl.settings.config import hash_config, parse_config, to_toml

RUN = {"ranks": 6, "topology": "complete"}


def make_plan(**settings):
    return plan(parse_config(RUN | settings))


def list_overruled(run):
    return {one.setting: (one.overruled, one.value) for one in run.decisions if one.overruled is not None}


@pytest.mark.parametrize("method", ["laplacian", "pdmm", "trace-norm", "auto", "resilient-mtl", "local"])
@pytest.mark.parametrize("options", [{}, {"screen": "auto", "byzantine": 1}])
def test_each_changed_setting_has_one_record_and_the_request_stays(method, options):
    run = make_plan(algorithm=method, **options)
    assert run.request == parse_config(RUN | options | {"algorithm": method})
    values = {decision.setting: decision.value for decision in run.decisions}
    for key in ("personalise", "held_out", "rounds", "stop", "eval_every", "standardise", "targets", "screen"):
        assert getattr(run.config, key) == values.get(key, getattr(run.request, key))
    assert not list_overruled(run)
    report = "\n".join(line.text for lines in build_check_sections(run).values() for line in lines)
    assert [report.count(decision.reason) for decision in run.decisions] == [1] * len(values)


def test_a_setting_is_decided_again_only_by_a_call_that_says_so():
    request = parse_config(RUN)
    settings = DecisionLog(request, request).decide("rounds", 10, "first.").decide("eval_every", 5, "other.")
    with pytest.raises(RuntimeError, match="already decided 'rounds'"):
        settings.decide("rounds", 20, "second.")
    with pytest.raises(RuntimeError, match="already decided 'rounds'"):
        settings.record([Decision("rounds", 10, "the same value.")])
    revised = settings.decide("rounds", 20, "second.", revises=True)
    assert revised.config.rounds == 20
    second = Decision("rounds", 20, "second.", revised=(Decision("rounds", 10, "first."),))
    assert revised.decisions == (Decision("eval_every", 5, "other."), second)


@dataclass(frozen=True)
class Meddling(Laplacian):
    """Its hook changes one setting that the planner has decided before, and one that it decides afterwards."""

    def for_links(self, plain_links):
        return replace(self, strength=2.0, solver="proximal")


@pytest.mark.parametrize(
    ("settings", "reasons"),
    [
        ({"algorithm": "mixed-model"}, {"rounds": "crossed the graph"}),
        (
            {"algorithm": "laplacian", "byzantine": 1, "screen": "median", "tune": "l2"},
            {"rounds": "agree on the length"},
        ),
        (
            {"algorithm": "trace-norm", "screen": "auto", "task": "hinge", "data": "synthetic:classes=2"},
            {"algorithm.screened": "cannot take its"},
        ),
        (
            {"algorithm": Meddling(strength="auto"), "task": "hinge", "data": "synthetic:classes=2"},
            {"algorithm.strength": "suits the links", "algorithm.solver": "takes solver=proximal"},
        ),
    ],
)
def test_a_revised_setting_keeps_only_its_last_record(settings, reasons):
    decisions = make_plan(**settings).decisions
    for setting, words in reasons.items():
        assert [words in decision.reason for decision in decisions if decision.setting == setting] == [True]


@pytest.mark.parametrize(
    ("options", "value"), [({}, "none"), ({"task": "mlp", "algorithm": "auto:step_size=0.01"}, "own")]
)
def test_auto_revises_a_common_scale_that_swamps_the_variation_of_most_tasks(options, value, tmp_path):
    rng = np.random.default_rng(0)
    sites = np.repeat(np.arange(6), 40)
    columns = rng.normal(2000, 1, (len(sites), 2)) * np.where(sites < 4, 1e4, 1.0)[:, None]
    path = tmp_path / "sites.csv"
    np.savetxt(path, np.column_stack((sites, columns)), "%g", ",", header="site,x,y", comments="")
    data = {"name": "file", "path": str(path), "target": "y", "task": "site"}
    decisions = make_plan(**{"algorithm": "auto", "data": data, **options}).decisions
    assert [decision.value for decision in decisions if decision.setting == "targets"] == [value]


@pytest.mark.parametrize("method", ["mixed-model", "empirical-bayes:sealed=true", "trace-norm:screened=true"])
def test_the_twin_of_a_method_that_relays_records_has_its_own_session_and_the_same_decisions(method):
    run = make_plan(algorithm=method, byzantine=1)
    twin = plan_twin(run, None)
    assert type(twin.algorithm) is type(run.algorithm)
    assert twin.algorithm is not run.algorithm
    assert (twin.decisions, twin.config.rounds) == (run.decisions, run.config.rounds)


@pytest.mark.parametrize(
    ("settings", "setting", "values", "words"),
    [
        ({"screen": "gate-cap-anchor", "held_out": 0}, "held_out", (0, 0.3), "--held-out 0 is replaced by 0.3"),
        (
            {"algorithm": "laplacian:solver=fast", "task": "least-squares:batch=4"},
            *("algorithm.solver", ("fast", "gradient"), "solver=fast is replaced by gradient"),
        ),
        (
            {"algorithm": Laplacian(solver="fast"), "screen": "median"},
            *("algorithm.solver", ("fast", "gradient"), "solver=fast is replaced by gradient"),
        ),
        (
            {"algorithm": "trace-norm:form=replicated", "link": "drop=0.1"},
            *("algorithm.form", ("replicated", "asynchronous"), "form=replicated is replaced by asynchronous"),
        ),
        (
            {"algorithm": "dmtrl:screened=false", "screen": "auto"},
            *("algorithm.screened", (False, True), "screened=false is replaced by true: --screen auto"),
        ),
        ({"tune_folds": 3}, "tune_folds", (3, None), "--tune-folds is left out"),
    ],
)
def test_a_stated_setting_is_replaced_only_with_a_warning(settings, setting, values, words):
    run = make_plan(**settings)
    assert list_overruled(run) == {setting: values}
    assert sum(words in warning for warning in run.warnings) == 1
    assert not list_overruled(plan(parse_config(tomllib.loads(to_toml(run.config)))))


def test_defaults_of_an_object_or_of_a_printed_configuration_are_not_stated():
    config = Config(**RUN, algorithm=Laplacian(), screen="gate-cap-anchor")
    assert not list_overruled(plan(config))
    assert not list_overruled(plan(parse_config(msgspec.to_builtins(config))))


@pytest.mark.parametrize(
    "settings", [{"algorithm": "resilient-mtl"}, {"algorithm": "diffusion", "screen": "auto", "personalise": False}]
)
def test_a_choice_that_needs_held_out_rows_is_avoided_on_request(settings):
    assert make_plan(**settings).config.held_out == 0.3
    run = make_plan(**settings, held_out=0)
    assert run.config.held_out == 0
    assert plan(parse_config(tomllib.loads(to_toml(run.config)))).run_identity == run.run_identity


@pytest.mark.parametrize("method", ["trace-norm", "dmtrl"])
@pytest.mark.parametrize(
    "options",
    [
        {"stop": "stalled=50"},
        {"stop": "gap=1e-3"},
        {"compressor": "top-k:0.5"},
        {"transport": "simulated-async", "seconds": 5},
        {"tune": "auto"},
    ],
)
def test_an_option_gives_way_to_the_screened_form(method, options):
    defended = {"algorithm": method, "screen": "auto", "byzantine": 1}
    run = make_plan(**defended, **options)
    assert hash_config(run.config) == hash_config(make_plan(**defended).config)
    assert run.guarantee
    assert run.compressor is None
    assert list_overruled(run).keys() == options.keys()
    assert len(run.warnings) == len(options)


@pytest.mark.parametrize("method", ["pmtl", "frank-wolfe"])
def test_a_method_without_a_defence_gets_the_last_step_even_for_equal_tasks(method):
    settings = {"data": "digits", "partition": "iid", "screen": "auto"}
    assert make_plan(algorithm=method, **settings).config.personalise
    assert not make_plan(algorithm="diffusion", **settings).config.personalise


@pytest.mark.parametrize("method", ["pmtl", "frank-wolfe"])
def test_a_run_whose_stopping_criterion_gave_way_to_the_last_step_has_a_fixed_length(method):
    run = make_plan(algorithm=method, screen="auto", stop="gap=1e-3")
    assert (run.config.stop, run.config.rounds, run.config.personalise) == ("", MIN_FIXED_ROUNDS, True)


def test_a_run_whose_loss_has_no_screened_form_is_not_advised_what_it_has_tried():
    run = make_plan(
        algorithm="dmtrl", task="hinge", data="synthetic:classes=2", screen="auto", byzantine=1, stop="stalled=50"
    )
    assert run.config.stop == "stalled=50"
    assert "--screen auto has no effect" in run.warnings[0]
    assert "turns its defence on" not in " ".join(run.warnings)
    assert "--algorithm" in advise_if_worse_than_alone(msgspec.to_builtins(run.config), True, False)


def test_compression_gives_way_to_the_defence_against_a_majority():
    run = make_plan(algorithm="auto:trust_majority=false", compressor="top-k")
    assert hash_config(run.config) == hash_config(make_plan(algorithm="auto:trust_majority=false").config)
    assert [*list_overruled(run)] == ["compressor"]
    assert make_plan(algorithm="auto", compressor="top-k").compressor


@pytest.mark.parametrize(
    ("method", "is_limited"), [("private-coordinate-descent:epsilon=1,step_size=0.1", False), ("laplacian", True)]
)
def test_a_model_with_privacy_noise_holds_no_largest_count(tmp_path, method, is_limited):
    rng = np.random.default_rng(0)
    np.savez(tmp_path / "rows.npz", X=rng.normal(size=(120, 2)), y=rng.poisson(30, 120), task=np.arange(120) % 6)
    run = make_plan(data=f"file:{tmp_path / 'rows.npz'}", task="poisson", algorithm=method)
    assert run.node(0).task.is_limited == run.config.task["limited"] == is_limited
    assert any("not limited" in warning for warning in run.warnings) != is_limited


@pytest.mark.parametrize(
    "settings",
    [{}, {"algorithm": "gossip"}, {"topology": "pull"}, {"stream": 2}, {"algorithm": "trace-norm", "screen": "auto"}],
    ids=str,
)
def test_every_setting_that_the_planner_changes_has_a_record(settings):
    def summarise(value):
        return value["name"] if isinstance(value, dict) else value

    request = parse_config({"data": "synthetic:rows=20,features=3", "ranks": 6, **settings})
    run = dmtl.plan(request)
    changed = {
        setting
        for setting in request.__struct_fields__
        if summarise(getattr(request, setting)) != summarise(getattr(run.config, setting))
    }
    assert changed - {"planning", "truthful_scales"} <= {decision.setting for decision in run.decisions}


def test_a_revised_decision_stays_on_record():
    run = dmtl.plan(parse_config({"data": "synthetic:rows=20,features=3", "ranks": 6, "topology": "pull"}))
    (screen,) = (decision for decision in run.decisions if decision.setting == "screen")
    assert screen.value[-1]["name"] == "anchored-median"
    assert [earlier.value for earlier in screen.revised] == [[{"name": "auto"}]]
