"""An attacked run fits nothing that nobody reads, and its attack is no weaker for that."""

import weakref
from unittest.mock import patch

import numpy as np
import pandas as pd
import pytest

from dmtl.algorithms.auto.mixed_model import conclusions
from dmtl.algorithms.auto.mixed_model.byzantine import FitRehearsal
from dmtl.attacks._summaries import SummarySearch
from dmtl.core._summary import Conduct, Summary
from dmtl.planner.methods import row_subsets as _row_subsets
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.runner import Runner
from dmtl.settings.config import parse_config
from dmtl.settings.settings import merge_options
from dmtl.stats.mixed.fit import fit_population
from dmtl.stats.mixed.summary import Design, factorise


def draw_table(task_count=10, row_count=40):
    rng = np.random.default_rng(0)
    sites = np.repeat(np.arange(task_count), row_count)
    x = rng.normal(size=(len(sites), 2))
    y = np.vecdot(x, rng.normal(1, 0.3, (task_count, 2))[sites]) + rng.normal(size=len(sites))
    return pd.DataFrame(x, columns=["a", "b"]).assign(y=y, site=sites)


def make_runner(table, folder, attack="forge", flooding="ranks", min_count=1):
    table.loc[::199, "a"] = np.nan
    table.to_csv(folder / "gaps.csv", index=False)
    options = {
        "algorithm": f"mixed-model:complete_rows=true,flooding={flooding}",
        "topology": "complete",
        "byzantine": "2",
        "twin": "silent",
    }
    data = {
        "name": "file",
        "path": str(folder / "gaps.csv"),
        "target": "y",
        "task": "site",
        "min_count": min_count,
        "missing": "mean",
    }
    settings = merge_options(options | {"data": data, "attack": attack})
    return Runner(plan_for_runner(parse_config(settings)), measures_attack=True)


@pytest.mark.parametrize(
    ("flooding", "min_count", "passes"), [("ranks", 1, 3), ("processes", 1, 1), ("processes", 5, 1)]
)
def test_a_twin_has_the_models_of_a_silent_run_from_one_fit_in_each_pass(flooding, min_count, passes, tmp_path):
    table = draw_table()
    table = table.assign(y=table.y > 0) if passes > 1 else table
    silent_states = make_runner(table, tmp_path, "silent", flooding, min_count).run().states
    runner = make_runner(table, tmp_path, "forge", flooding, min_count)
    with (
        patch.object(conclusions, "fit_population", wraps=fit_population) as fit,
        patch.object(conclusions, "Findings", wraps=conclusions.Findings) as findings,
    ):
        runner.run()
    assert [len(call.args[0]) for call in fit.call_args_list if len(call.args[0]) < 10] == [8] * passes
    assert findings.call_count == 2  # These are for the run's own two subsets.
    for rank in set(range(10)) - set(runner.plan.byzantine):
        assert np.array_equal(runner._twin._states[rank].model.x, silent_states[rank].model.x)


@pytest.mark.parametrize(("min_count", "build_count"), [(1, 1), (5, 2)])
def test_a_twin_builds_the_tasks_of_the_complete_rows_only_if_rows_may_be_private(min_count, build_count, tmp_path):
    table = draw_table()
    table.loc[::199, "a"] = np.nan
    for site, rows in table.groupby("site"):
        rows.drop(columns="site").to_csv(tmp_path / f"site{site}.csv", index=False)
    data = {"name": "file", "path": str(tmp_path), "target": "y", "min_count": min_count, "missing": "mean"}
    options = {"algorithm": "mixed-model:complete_rows=true,flooding=ranks", "byzantine": "2", "attack": "forge"}
    config = parse_config(merge_options(options | {"data": data, "topology": "complete"}))
    with patch.object(_row_subsets, "_make_complete_subset", wraps=_row_subsets._make_complete_subset) as build:
        assert Runner(plan_for_runner(config), measures_attack=True).run().influences
    assert build.call_count == build_count


def test_a_few_gaps_cause_no_second_search(tmp_path):
    with patch.object(SummarySearch, "__call__", autospec=True, side_effect=SummarySearch.__call__) as search:
        make_runner(draw_table(), tmp_path).run()
    assert search.call_count == 1


def summarise_sites():
    summaries = {}
    for site, rows in draw_table().groupby("site"):
        x = np.column_stack((rows.a, rows.b, np.ones(len(rows))))
        summaries[site] = Summary(x.T @ x, x.T @ rows.y, rows.y @ rows.y, len(rows))
    return summaries


def test_a_fit_is_shared_while_it_is_held_and_is_then_freed():
    design = Design("gaussian", 3, 1, True)
    rows = [factorise(summary, design) for summary in summarise_sites().values()]
    fit = fit_population(rows, design)
    assert fit_population(rows.copy(), design) is fit
    assert fit_population(rows[::-1], design) is not fit
    assert fit_population(rows, design._replace(robust=False)) is not fit
    reference = weakref.ref(fit)
    del fit
    assert reference() is None


def test_forgeries_that_have_lost_their_harm_or_a_colluder_are_searched_again():
    rehearsal = FitRehearsal(summarise_sites(), (0, 1), Design("gaussian", 3, 1, True))
    conduct = Conduct(SummarySearch("mislead"), "drop")
    choice = rehearsal.choose_forgeries(conduct, 0, None)
    assert choice.harm == rehearsal.measure_harm(choice.by_rank)
    assert rehearsal.choose_forgeries(conduct, 0, choice) is choice
    for change in ({"harm": 1.2 * choice.harm}, {"harm": 0.0}, {"by_rank": {0: choice.by_rank[0]}}):
        new_choice = rehearsal.choose_forgeries(conduct, 0, choice._replace(**change))
        assert (new_choice.harm, list(new_choice.by_rank)) == (choice.harm, [0, 1])
    faded_choice = choice._replace(harm=2 * choice.harm)
    idle_conduct = Conduct(lambda *_: {}, "drop")
    assert rehearsal.choose_forgeries(idle_conduct, 0, faded_choice) is faded_choice  # It still beats this search.
