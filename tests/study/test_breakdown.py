"""A sweep over Byzantine ranks hides no ruined rank, fits the terminal, and says where each screen breaks."""

import json
import pickle
import re
import shutil

import numpy as np
import pytest
from click.testing import CliRunner

import dmtl
from dmtl.cli.main import cli
from dmtl.planner.plan import plan_for_runner
from dmtl.settings.config import parse_config
from dmtl.study._comparison import SCREENING, describe_capacity, name_affected_cells
from dmtl.study._figures import compose_caption, make_figure
from dmtl.study._outputs import make_table
from dmtl.study._plots._charts import Sweep, make_chart
from dmtl.study._results import Grid, Result
from dmtl.study.grid import parse_over, read_study
from dmtl.study.page import write_page
from dmtl.study.runs import read_stored_runs
from dmtl.study.statistics import Layout
from dmtl.study.tables import FORMATS, format_table, list_cells

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
SIZE = 12
SMALL = {"data": "synthetic:clusters=1,spread=0,features=3", "ranks": 6, "topology": "complete", "rounds": 8}


def make_sweep(find_error, counts=(0, 2, 6), screens=("a", "b"), metric="test_rmse", alone=2.0, **fields):
    """Return the grid and the runs of a study in which the last ranks attack. An error of None means divergence."""
    results = []
    for screen, count, seed in np.ndindex(len(screens), len(counts), 3):
        screen, count = screens[screen], counts[count]
        errors = {rank: find_error(screen, count, rank) for rank in range(SIZE - count)}
        others = {"test_rows": 100, "test_loss": 1.0} if metric != "test_rmse" else {}
        ranks = {
            rank: {metric: error * (1 + seed / 100), **others} for rank, error in errors.items() if error is not None
        }
        baseline = {rank: {metric: alone} for rank in errors if alone}
        taken = {"": {"screen": screen, "algorithm": "diffusion", "rounds": "1"}, SCREENING: {}}
        result = Result({"screen": screen, "byzantine": str(count)}, seed, ranks, baseline, count / SIZE * bool(ranks))
        tasks = tuple((rank, "") for rank in range(SIZE))
        results.append(result._replace(tasks=tasks, taken=taken, capacity="2", **fields))
    return Grid({"screen": screens, "byzantine": [*map(str, counts)]}, {}, {}), results


def tabulate(sweep, **layout):
    return make_table(*sweep, Layout((), **layout))


def ruin_rank_9(screen, count, rank):
    return 501.0 if (screen, count, rank) == ("a", 2, 9) else {"a": 1.0, "b": 1.5}[screen]


def test_a_cell_shows_the_ruined_ranks_that_it_does_not_score_and_gets_no_star():
    sweep = make_sweep(ruin_rank_9)
    table = tabulate(sweep)
    cells = [cell for cell in list_cells(table) if cell["screen"] == "a"]
    assert [cell["best"] for cell in cells] == [1, 0, 1]
    np.testing.assert_allclose([cell["mean"] for cell in cells], 1.01)
    np.testing.assert_allclose([cell["all_honest_mean"] for cell in cells], [np.nan, 51.51, np.nan])
    assert all("51.5" in text for text in (compose_caption(table), *(format_table(table, form) for form in FORMATS)))
    assert "such as 51.5 for a byzantine=2" in " ".join(format_table(table, "text").split())
    (mark,) = [line for line in make_figure(table, 1, sweep[1]).axes[0].lines if "ruined" in line.get_label()]
    assert len(mark.get_xdata()) == 1


def test_the_worst_rank_is_sought_among_all_honest_ranks():
    assert tabulate(make_sweep(ruin_rank_9), worst_rank=True).cells[("a",), "2"].mean == pytest.approx(1.01 * 501)


def test_the_worst_ranks_of_different_placements_get_no_star():
    grid, results = make_sweep(ruin_rank_9, counts=(6,))
    assert tabulate((grid, results), worst_rank=True).cells[("a",), "6"].best
    results[0] = results[0]._replace(ranks={rank + 1: metrics for rank, metrics in results[0].ranks.items()})
    table = tabulate((grid, results), worst_rank=True)
    assert not table.cells[("a",), "6"].best
    assert "have different honest ranks" in format_table(table, "csv")


def test_the_page_knows_the_ranks_that_are_not_scored(tmp_path):
    grid, results = make_sweep(ruin_rank_9)
    scored = [run._replace(ranks={0: run.ranks[0]}) for run in results]
    write_page(scored, grid.over, tmp_path / "page.html", whole_results=results)
    data = json.loads((tmp_path / "page.html").read_text().split('application/json">')[1].partition("</script>")[0])
    assert [run["worst"]["test_rmse"] for run in data["runs"] if run["ruined"] and not run["seed"]] == [501]


@pytest.mark.parametrize(
    ("metric", "usual", "unattacked", "attacked", "alone", "is_ruined"),
    [
        ("test_rmse", 1, 50, 90, 0, False),  # The task is just hard.
        ("test_rmse", 1, 50, 160, 0, True),
        ("test_rmse", 1, 1, 5, 2, False),
        ("test_error", 0.01, 0.01, 0.04, 0.01, False),  # Three more mistakes may be chance.
        ("test_error", 0.01, 0.01, 0.24, 0.01, True),
        ("test_error", 0.4, 0.4, 0.9, 0.4, True),
    ],
)
def test_a_rank_is_ruined_if_it_is_far_worse_than_it_has_to_be(metric, usual, unattacked, attacked, alone, is_ruined):
    def find_error(screen, count, rank):
        return usual if rank != 9 else attacked if count else unattacked

    table = tabulate(make_sweep(find_error, metric=metric, alone=alone), metric=metric)
    assert (table.cells[("a",), "2"].all_honest is not None) == is_ruined


@pytest.mark.parametrize(
    ("fields", "has_star"),
    [
        ({"setup": {"stop": "gap=1e-6"}}, True),
        ({"setup": {"stop": "gap=1e-6"}, "unconverged": True}, False),
        ({"setup": {"stop": "settled=1%"}}, False),
        ({"setup": {"rounds": "9"}}, False),
    ],
)
def test_costs_get_a_star_only_for_a_common_goal(fields, has_star):
    table = tabulate(make_sweep(ruin_rank_9, counts=(0,), metric="bytes", **fields), metric="bytes")
    assert table.cells[("a",), "0"].best == has_star != ("--plot spectral-gap" in format_table(table, "csv"))


def test_different_goals_are_no_common_goal():
    grid, results = make_sweep(ruin_rank_9, counts=(0,), metric="rounds")
    results = [run._replace(setup={"stop": f"gap={ord(run.settings['screen'])}"}) for run in results]
    assert not tabulate((grid, results), metric="rounds").cells[("a",), "0"].best


def test_counts_that_do_not_fit_become_rows():
    sweep = make_sweep(lambda screen, count, rank: 1 + count / 100 + (screen != "a"), counts=range(10), screens="abc")
    body, _, legend = format_table(tabulate(sweep), "text").partition("\n\n")
    head, _, *rows = map(str.split, body.splitlines())
    assert head == ["byzantine", "a", "b", "c"]
    assert [row[0] for row in rows] == [*"0123456789", "alone"]
    assert (rows[9][1], rows[9][4], rows[10][1]) == ("1.10", "2.11", "2.00")
    assert "best in its row" in legend
    assert format_table(tabulate(sweep, columns="byzantine"), "text").startswith("screen")


def test_a_note_names_a_range_of_cells_once():
    cells = [{"screen": screen, "byzantine": str(count)} for screen in "ab" for count in range(10)]
    affected = [*cells[1:4], cells[8]]
    assert name_affected_cells(affected, [cell for cell in cells if cell not in affected]) == (
        "screen=a and byzantine=1..3,8"
    )


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("byzantine=0..2,5", "0 1 2 5"),
        ("byzantine=1..2@hubs", "1@hubs 2@hubs"),
        ("screen=nnm:f=1..2+median", "nnm:f=1+median nnm:f=2+median"),
        ("topology=random-regular:d=2,4..5", "random-regular:d=2 random-regular:d=4 random-regular:d=5"),
        ("data=../1..2.csv", "../1..2.csv"),
    ],
)
def test_a_range_stands_for_its_integers(text, values):
    assert [*parse_over([text]).values()] == [values.split()]


def test_a_file_may_have_a_range(tmp_path):
    (tmp_path / "study.toml").write_text('[over]\nranks = ["4..6"]')
    assert read_study(str(tmp_path / "study.toml"), {}, {}, 1).over == {"ranks": ["4", "5", "6"]}


@pytest.mark.parametrize("text", ["7..0", "0..1000"])
def test_a_range_must_rise_and_be_short(text):
    with pytest.raises(dmtl.ConfigError, match="must rise, and have at most 1000"):
        parse_over([f"byzantine={text}"])


@pytest.mark.parametrize(
    ("metric", "errors", "fields", "row"),
    [
        ("test_rmse", (1, 1.05, 2.1), {}, "a 2 broke at 6 6"),
        ("test_rmse", (1, 1.05, 1.09), {}, "a 2 withstood these attacks up to 6 -"),
        ("test_rmse", (1, 1.05, 1.2), {}, "a 2 withstood up to 2; harmed at 6 -"),  # The seeds confirm it.
        ("test_rmse", (1, 1.9, 2.1), {}, "a 2 harmed at 2; broke at 6 6"),
        ("test_rmse", (1, 1.05, 2.1), {"alone": 0}, "a 2 broke at 6"),
        ("test_rmse", (1, None, 1), {}, "a 2 broke at 2 2"),
        ("test_rmse", (None, 1, 1), {}, "a 2 not judged at 2 0"),
        ("test_rmse", (1, 1, 1), {"powerless": True}, "a 2 no attack acted -"),
        ("test_rmse", (1, 1, 1), {"isolated": 5}, "a 2 no credit at 2 -"),
        ("test_rmse", (1, 1, 1.07), {"alone": 1.09}, "a 2 withstood up to 2; no credit at 6 -"),
        ("test_error", (0.1, 0.1, 0.3), {}, "a 2 broke at 6 -"),
        ("test_auc", (0.9, 0.95, 0.7), {"alone": 0.8, "minority_share": 0.1}, "a 2 broke at 6 6"),
    ],
)
def test_the_breakdown_states_where_a_screen_broke(metric, errors, fields, row):
    by_count = dict(zip((0, 2, 6), errors, strict=True))
    sweep = make_sweep(lambda screen, count, rank: by_count[count], (6, 0, 2), metric=metric, **fields)
    chart = make_chart("breakdown", Sweep(*sweep, Layout((), metric=metric)))
    assert chart.text.splitlines()[2].split() == row.split()
    assert ("whether or not by chance" in chart.caption) == (fields.get("alone") != 0)


def list_verdicts(grid, results, **layout):
    records = make_chart("breakdown", Sweep(grid, results, Layout((), **layout))).records
    return [record["verdict"] for record in records if record["line"] == "a"]


def test_a_verdict_needs_the_runs_without_attack_even_outside_the_filter():
    def find_error(screen, count, rank):
        return 5 if count else 1

    assert list_verdicts(*make_sweep(find_error, counts=(2, 6))) == ["not judged"] * 2
    assert list_verdicts(*make_sweep(find_error), where={"byzantine": ["6"]}) == ["broke"]


@pytest.mark.parametrize("is_stored", [False, True])
def test_a_verdict_needs_all_attacked_runs(is_stored):
    grid, results = make_sweep(lambda *_: 1)
    results = [run._replace(key=str(index)) for index, run in enumerate(results)]
    grid = grid._replace(runs={run.key: {**run.settings, "seed": run.seed} for run in results})
    assert list_verdicts(grid, results) == ["", "withstood", "withstood"]
    results[8:9] = [results[8]._replace(ranks={}, failed=True)] if is_stored else []
    assert list_verdicts(grid, results) == ["", "withstood", "not judged"]


def test_a_classifier_is_also_judged_by_its_loss():
    grid, results = make_sweep(lambda *_: 0.1, metric="test_error")
    for run in results:
        for metrics in run.ranks.values():
            metrics["test_loss"] = 1 + 3 * run.share
    assert list_verdicts(grid, results) == ["", "harmed", "broke"]


def test_one_seed_cannot_confirm_a_small_rise():
    grid, results = make_sweep(lambda screen, count, rank: 1 + count / 10)
    assert list_verdicts(grid, [run for run in results if not run.seed]) == ["", "uncertain", "uncertain"]


@pytest.mark.parametrize(("attack", "harm"), [("gaussian:sigma=100", "harmful"), ("gaussian:sigma=0.001", "none")])
def test_a_study_and_a_run_agree_on_harm(attack, harm):
    options = SMALL | {"algorithm": "diffusion", "attack": attack, "rounds": 30}
    points = dmtl.run_study({"byzantine": [0, 1]}, seeds=1, **options).summary(kind="breakdown")
    assert dmtl.simulate(options.pop("topology"), byzantine=1, **options).defence.harm == harm
    assert points["broken"].tolist() == [0, harm == "harmful"]


def test_numbers_of_attackers_never_compete_for_a_star():
    grid, results = make_sweep(lambda screen, count, rank: 1 + count + (screen == "b"))
    table = make_table(grid, results, Layout(("byzantine",), "screen"))
    assert not any(cell.best for cell in table.cells.values())
    results = [
        run._replace(settings={"topology": run.settings["screen"], "byzantine": run.settings["byzantine"]})
        for run in results
    ]
    grid = grid._replace(over={"topology": "ab", "byzantine": grid.over["byzantine"]})
    table = make_table(grid, results, Layout(("byzantine", "topology")))
    assert {row for (row, _), cell in table.cells.items() if cell.best} == {("0", "a"), ("2", "a"), ("6", "a")}
    assert "with the same byzantine" in format_table(table, "json")


def test_a_table_that_compares_local_has_no_second_row_for_learning_alone():
    study = dmtl.run_study({"byzantine": [0, 1], "algorithm": ["local:best=true", "diffusion"]}, seeds=1, **SMALL)
    cells = study.summary()
    assert cells["algorithm"].unique().tolist() == ["local:best=true", "diffusion"]
    assert cells["beyond_guarantee"].tolist() == [0, 0, 0, 1]


def test_a_metric_that_only_attacked_runs_have_gets_no_verdict():
    grid, results = make_sweep(lambda *_: 0.9, counts=(0, 2), metric="backdoor_success", alone=0)
    clean = {rank: {"test_loss": 1.0} for rank in range(SIZE)}
    results = [run._replace(ranks=run.ranks if run.share else clean, alone=clean) for run in results]
    chart = make_chart("breakdown", Sweep(grid, results, Layout((), metric="backdoor_success")))
    assert " ".join(chart.text.splitlines()[2].split()) == "a 2 not judged at 2"
    assert "loses" not in chart.text


def test_the_breakdown_scores_all_honest_ranks_against_themselves():
    def find_error(screen, count, rank):
        return 100 if rank == 0 else ruin_rank_9(screen, count, rank)

    chart = make_chart("breakdown", Sweep(*make_sweep(find_error), Layout(())))
    assert [record["broken"] for record in chart.records] == [0, 1, 0, 0, 0, 0]
    assert chart.records[1]["mean"] == pytest.approx(1.01 * 60.9)
    assert chart.records[1]["spread"] == pytest.approx(4.303 * 0.609 / 3**0.5, rel=1e-3)


def test_a_single_screen_is_one_line_although_its_budget_follows_the_count():
    grid, results = make_sweep(ruin_rank_9, screens=("a",))
    results = [run._replace(setup={"screen": f"nnm:f={run.settings['byzantine']}+krum:f=1,m=2"}) for run in results]
    assert {record["line"] for record in make_chart("breakdown", Sweep(grid, results, Layout(()))).records} == {"a"}
    grid = grid._replace(over={"byzantine": grid.over["byzantine"]})
    results = [run._replace(settings={"byzantine": run.settings["byzantine"]}) for run in results]
    records = make_chart("breakdown", Sweep(grid, results, Layout(()))).records
    assert [record["line"] for record in records] == ["nnm+krum:m=2"] * 3
    results = [run._replace(setup={"algorithm": "auto"}) for run in results]  # It has a screen of its own.
    assert make_chart("breakdown", Sweep(grid, results, Layout(()))).records[0]["line"] == "default"


def keep_own(rows):
    return rows[0]


def test_python_draws_the_worst_attack_on_any_screen():
    over = {"byzantine": range(3), "attack": ["silent", "gaussian:100"]}
    over["screen"] = ["trimmed-mean:b=1", "step-clipping", "huber:tau=0.1", keep_own]
    study = pickle.loads(pickle.dumps(dmtl.run_study(over, seeds=1, **SMALL)))
    points = study.summary(kind="breakdown").query("byzantine == 2")
    assert points["tolerates"].tolist() == ["1", "2", "any", "not stated"]
    assert points[["worst_attack", "broken"]].to_numpy()[0].tolist() == ["gaussian:100", 1]
    assert study.plot(kind="breakdown").axes[0].get_xlabel() == "Byzantine ranks"


@pytest.mark.parametrize(("formula", "text"), [(lambda links: links / 2, "2"), (lambda links: links - 7, "0")])
def test_the_capacity_of_a_user_s_screen_is_a_count(formula, text):
    class Own(dmtl.Screen):
        capacity = staticmethod(formula)

        def __call__(self, rows, weights, memory, task, view):
            return rows[0]

    assert describe_capacity(plan_for_runner(parse_config(SMALL | {"screen": Own(), "force": True}))) == text


def test_the_breakdown_runs_a_study_s_code_only_with_consent(tmp_path):
    (tmp_path / "own.py").write_text("def keep(rows):\n    return rows[0]\n")
    dmtl.run_study({"byzantine": [1]}, seeds=1, screen=f"{tmp_path}/own.py:keep", out=tmp_path / "first", **SMALL)
    shutil.copytree(tmp_path / "first", tmp_path / "other")
    shutil.copy(tmp_path / "own.py", tmp_path / "new.py")
    for path in (tmp_path / "other").glob("*.json*"):
        path.write_text(re.sub(r', ?"capacity": ?"[^"]*"', "", path.read_text()).replace("own.py", "new.py"))
    for folder, flags, text in (
        ("first", [], "not stated"),
        ("other", [], "--trust-code"),
        ("other", ["--trust-code"], "not stated"),
    ):
        assert text in CliRunner().invoke(cli, ["report", str(tmp_path / folder), "--plot", "breakdown", *flags]).stdout


@pytest.mark.parametrize("capacity", ["3", "not stated"])
def test_a_capacity_that_is_stored_as_a_key_of_the_outline_is_read_into_its_field(tmp_path, capacity):
    record = {"key": "key", "rows": [], "taken": {"": {"screen": "median"}, f"capacity {capacity}": {}}}
    (tmp_path / "runs.jsonl").write_text(json.dumps(record))
    (run,) = read_stored_runs(tmp_path).values()
    assert (run.capacity, run.taken) == (capacity, {"": {"screen": "median"}})


def test_perfect_links_lack_no_messages_and_an_unstored_capacity_is_planned(tmp_path):
    def report(*options):
        return " ".join(CliRunner().invoke(cli, ["report", str(tmp_path), *options]).stdout.split())

    over = {"byzantine": [0, 2], "screen": ["median", "trimmed-mean"]}
    dmtl.run_study(over, seeds=1, attack="alie", out=tmp_path, **SMALL)
    records = [*map(json.loads, (tmp_path / "runs.jsonl").read_text().splitlines())]
    assert not any(record["taken"][SCREENING] for record in records)
    for record in records:
        assert record.pop("capacity")
    (tmp_path / "runs.jsonl").write_text("".join(f"{json.dumps(record)}\n" for record in records))
    assert "messages were missing" not in report()
    assert "trimmed-mean 2 " in report("--plot", "breakdown")
    assert (tmp_path / "breakdown.csv").exists()
    dmtl.run_study(over | {"byzantine": [0, 1, 2]}, seeds=1, attack="alie", out=tmp_path, **SMALL)
    assert not (tmp_path / "breakdown.csv").exists()
