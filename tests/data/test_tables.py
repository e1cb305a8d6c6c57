"""Tables as people have them: separators, decimal commas, encodings, gaps, categories, several targets, odd names."""

import gzip

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.file import File
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config

pytest.importorskip("pandas", reason="tables are read by the optional package pandas")

ROWS = [
    ("north", 0.5, -1.25, 3.0),
    ("north", 1.5, 2.0, 1.0),
    ("south", -0.25, 4.0, 2.5),
    ("south", 1000.0, 0.125, -3.5),
]
X, Y = np.array([row[1:3] for row in ROWS]), np.array([row[3] for row in ROWS])


def table(rows=ROWS, header=("task", "a", "b", "y"), separator=",", decimal="."):
    lines = [separator.join(str(cell).replace(".", decimal) for cell in row) for row in (header, *rows)]
    return "\n".join(lines) + "\n"


def read(path, **settings):
    return File(str(path), **settings).load(0, 0)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("semicolons.csv", table(separator=";").encode()),
        ("commas.csv", table(separator=";", decimal=",").encode()),
        ("tabs.TSV", table(separator="\t").encode()),
        ("blanks.csv", table(separator="  ").encode()),
        ("mark.csv", table().encode("utf-8-sig")),
        ("wide.csv", table().encode("utf-16")),
        ("packed.csv.gz", gzip.compress(table().encode())),
        ("spaces.csv", table(separator=", ").encode()),
        ("thousands.csv", table().replace("1000.0", '"1,000.0"').encode()),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_same_table_in_another_dress_is_the_same_pool(name, content, tmp_path):
    (tmp_path / name).write_bytes(content)
    pool = read(tmp_path / name)
    assert np.array_equal(pool.x, X)
    assert np.array_equal(pool.y, Y)
    assert (pool.labels, pool.features) == (("north", "south"), ("a", "b"))


def test_an_encoding_without_a_mark_is_asked_for_and_then_used(tmp_path):
    path = tmp_path / "latin.csv"
    path.write_bytes(table().replace("north", "Orléans").encode("latin-1"))
    with pytest.raises(ConfigError, match=r"latin\.csv' is not in UTF-8.* with encoding\.$"):
        read(path)
    assert read(path, encoding="latin-1").labels == ("Orléans", "south")


def test_names_of_tasks_are_text_in_natural_order(tmp_path):
    names = ["10", "2", "001", "1", "b10", "b9"]
    (tmp_path / "ids.csv").write_text(table([(name, *ROWS[0][1:]) for name in names]))
    assert read(tmp_path / "ids.csv").labels == ("001", "1", "2", "10", "b9", "b10")


def test_files_of_a_folder_are_in_natural_order_and_hidden_ones_are_left_out(tmp_path):
    for name in ("10", "9", ".8"):
        (tmp_path / f"{name}.csv").write_text(table([row[1:] for row in ROWS], ("a", "b", "y")))
    assert read(tmp_path).labels == ("9", "10")


@pytest.mark.parametrize("pattern", ["site-{task}/rows.csv", "site-{rank}/rows.csv"])
def test_a_path_may_name_the_task_or_the_rank(pattern, tmp_path):
    for name in range(3):
        (tmp_path / f"site-{name}").mkdir()
        (tmp_path / f"site-{name}/rows.csv").write_text(f"a,y\n{name},0.5\n")
    pool = File(str(tmp_path / pattern)).load(3, 0)
    assert (pool.labels, pool.x[:, 0].tolist()) == (("0", "1", "2"), [0, 1, 2])


def test_a_path_with_a_comma_is_quoted(tmp_path):
    (tmp_path / "a, b.csv").write_text(table())
    assert plan(parse_config({"data": f'file:"{tmp_path}/a, b.csv",task=task'})).pool.labels == ("north", "south")


def test_gaps_and_categories_are_refused_with_their_place_or_read_as_asked(tmp_path):
    path = tmp_path / "odd.csv"
    rows = [("n", 1, "M", 2.5), ("n", "?", "F", 0.5), ("n", 3, "M", 1.5)]
    path.write_text(table(rows, ("task", "age", "sex", "y")))
    with pytest.raises(ConfigError, match=r"'age', row 2 is \?.*missing=mean"):
        read(path, drop="sex")
    with pytest.raises(ConfigError, match=r"'sex', row 1 is 'M'.*categories=onehot.*drop=age\+sex"):
        read(path, drop="age")
    pool = read(path, missing="mean", categories="onehot")
    assert pool.features == ("age", "sex=F", "sex=M")
    assert np.array_equal(pool.x, [[1, 0, 1], [np.nan, 1, 0], [3, 0, 1]], equal_nan=True)


def test_the_mean_of_the_training_rows_fills_gaps(tmp_path):
    (tmp_path / "gaps.csv").write_text(
        "task,a,test,y\n"
        + "".join(f"{task},{a},{test},0.5\n" for task in "st" for a, test in ((1, 0), (3, 0), ("", 1)))
    )
    settings = {"data": {"name": "file", "path": str(tmp_path / "gaps.csv"), "missing": "mean"}, "standardise": "none"}
    planned = plan(parse_config(settings))
    assert planned.dataset(0).test_x.tolist() == [[2.0]]


def test_several_targets_are_several_tasks_without_the_rows_that_lack_one(tmp_path):
    (tmp_path / "wide.csv").write_text("a,y1,y2\n1,0.5,10.5\n2,,20.5\n3,2.5,30.5\n4,3.5,\n")
    pool = read(tmp_path / "wide.csv", target="y1+y2")
    assert pool.labels == ("y1", "y2")
    assert pool.features == ("a",)
    assert [pool.x[pool.task == task, 0].tolist() for task in (0, 1)] == [[1, 3, 4], [1, 2, 3]]
    assert pool.y.tolist() == [0.5, 2.5, 3.5, 10.5, 20.5, 30.5]


def test_columns_named_group_and_test_are_features_if_asked(tmp_path):
    for name, values in (("group", [0, 1, 2, 3]), ("test", [0, 1, 0, 1])):
        rows = [("n", row, value, row + 0.5) for row, value in enumerate(values)]
        (tmp_path / "own.csv").write_text(table(rows, ("task", "a", name, "y")))
        pool = read(tmp_path / "own.csv")
        assert pool.features == ("a",)
        assert any(f"{name}=none" in note for note in pool.notes)
        assert read(tmp_path / "own.csv", **{name: "none"}).features == ("a", name)


def test_a_file_without_tasks_needs_a_partition_and_one_without_y_a_target(tmp_path):
    path = tmp_path / "houses.csv"
    path.write_text("area,town,price\n" + "".join(f"{n},{'uv'[n % 2]},{n}.5\n" for n in range(12)))
    with pytest.raises(ConfigError, match=r"no column 'y'\. It has: area, town, price.*target=NAME"):
        plan(parse_config({"data": str(path)}))
    with pytest.raises(ConfigError, match=r"'town'.*holds text.*task=town"):
        plan(parse_config({"data": f"{path},target=price"}))
    with pytest.raises(ConfigError, match=r"no column 'task'.*repeat in: town.*task=NAME.*--partition iid"):
        plan(parse_config({"data": f"{path},target=price,categories=onehot"}))
    planned = plan(parse_config({"data": f"{path},target=price,drop=town", "partition": "iid", "ranks": 3}))
    assert planned.topology.size == 3
    assert plan(parse_config({"data": f"{path},target=price,task=town"})).pool.labels == ("u", "v")


def test_small_tasks_are_left_out_and_tasks_are_chosen_by_name(tmp_path):
    (tmp_path / "own.csv").write_text(table([*ROWS, *ROWS, ("tiny", 1, 1, 1.5)]))
    pool = read(tmp_path / "own.csv", least=3)
    assert pool.labels == ("north", "south")
    assert any("1 of 3 tasks" in note for note in pool.notes)
    planned = plan(parse_config({"data": f"{tmp_path / 'own.csv'},least=3", "tasks": "south,north"}))
    assert planned.pool.labels == ("south", "north")


def test_tasks_sit_on_the_nodes_of_their_names(tmp_path):
    names = ["east", "north", "south", "west"]
    (tmp_path / "own.csv").write_text(
        table([(name, n + k, k, 0.5 + n) for n, name in enumerate(names) for k in range(4)])
    )
    (tmp_path / "own.edges").write_text("west north\nnorth south\nsouth east\n")
    settings = {"data": str(tmp_path / "own.csv"), "topology": f"file:{tmp_path / 'own.edges'}"}
    planned = plan(parse_config({**settings, "targets": "none"}))
    assert [planned.label(rank) for rank in range(4)] == names
    assert [planned.topology.sources(rank) for rank in range(4)] == [(2,), (2, 3), (0, 1), (1,)]
    assert [planned.dataset(rank).y[0] for rank in range(4)] == [0.5, 1.5, 2.5, 3.5]
    (tmp_path / "own.edges").write_text("west north\nnorth south\nsouth center\n")
    with pytest.raises(ConfigError, match="only the graph has 'center', and only the data have 'east'"):
        plan(parse_config(settings))


def test_a_class_that_nobody_trains_on_is_a_warning(tmp_path):
    rows = [(task, a, test, "high" if test else "lm"[a % 2]) for task in "st" for a, test in ((1, 0), (2, 0), (3, 1))]
    (tmp_path / "own.csv").write_text(table(rows, ("task", "a", "test", "y")))
    warnings = plan(parse_config({"data": str(tmp_path / "own.csv")})).warnings
    assert any("class 'high' is in the test rows of 2 ranks and in nobody's training rows" in text for text in warnings)
