"""New rows are read as those of the run were, whatever other rows there are; and names stay text in all output."""

import csv
import warnings

import numpy as np
import pytest

import dmtl
from dmtl.inputs.text import escape_csv_cell, escape_latex, escape_markdown, normalise_name
from tests.support.commands import dmtl as command

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")

TASKS = ("=1+1", "北京", "c\x1b[2J")
EFFECT = {"01": -10, "02": 10, "9X": 0}


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder, rng = tmp_path_factory.mktemp("predict"), np.random.default_rng(0)
    frame = pandas.DataFrame({"task": np.repeat(TASKS, 30), "a": rng.normal(size=90), "code": [*EFFECT] * 30})
    frame = frame.assign(patient=[f"{row:03}" for row in range(90)], y=frame["a"] + frame["code"].map(EFFECT))
    frame.to_csv(folder / "t.csv", index=False)
    spec = f"{folder}/t.csv,categories=onehot,drop=patient"
    done = command("run", "-q", "--data", spec, "--algorithm", "local", "--rounds", "200", "--out", str(folder / "run"))
    assert done.code == 0, done.stderr
    return folder / "run"


def predicted(run, text, *options, settings=""):
    (run.parent / "new.csv").write_text(text, "utf-8")
    done = command("predict", str(run), "--data", f"{run.parent / 'new.csv'}{settings}", *options)
    return list(csv.DictReader(done.stdout.splitlines())), done.stderr


def numbers(rows):
    return [float(row["y"]) for row in rows]


def test_codes_stay_codes_and_an_unseen_category_is_named(run):
    rows, said = predicted(run, "a,code\n0,01\n0,02 \n", "--task", "北京")
    assert (numbers(rows), said) == (pytest.approx([-10, 10], abs=0.1), "")
    more, said = predicted(run, "a,code\n0,01\n0,02\n0,9x\n0,77\n", "--task", "北京")
    assert numbers(more)[:3] == pytest.approx([*numbers(rows), 0], abs=0.1)
    assert "column 'code', row 3 is '9x'" in said
    assert "column 'code', row 4 is '77'" in said


def test_each_row_finds_its_task_in_another_spelling(run):
    rows, _ = predicted(run, "task,a,code\n北京,0,01\n北 京,0,01\n")
    assert [row["task"] for row in rows] == ["北京"] * 2
    assert numbers(rows) == pytest.approx([-10, -10], abs=0.1)


def test_another_row_never_changes_the_number_in_a_cell(run):
    assert numbers(predicted(run, "a\tcode\n1.234\t9X\n", "--task", "北京")[0]) == pytest.approx([1.234], abs=0.1)
    text = "a\tcode\n1.234\t9X\n0,5\t9X\n"
    assert "column 'a', row 1 is '1.234'" in predicted(run, text, "--task", "北京")[1]
    rows, _ = predicted(run, text, "--task", "北京", settings=",decimal=comma")
    assert numbers(rows) == pytest.approx([1234, 0.5], rel=0.1)


def test_identifying_columns_are_kept_and_formulas_are_marked_and_read_back(run):
    rows, _ = predicted(run, "task,a,code,patient,visit_id,note,other\n=1+1,0,01,007,08,@me,x\n", "--keep", "note")
    assert rows == [{"task": "'=1+1", "y": rows[0]["y"], "patient": "007", "visit_id": "08", "note": "'@me"}]
    assert predicted(run, "task,a,code\n'=1+1,0,01\n")[0][0]["y"] == rows[0]["y"]


def test_a_frame_predicts_as_the_command_does(run):
    trained, frame = dmtl.load(run), pandas.read_csv(run.parent / "t.csv")
    expected = numbers(predicted(run, (run.parent / "t.csv").read_text("utf-8"))[0])
    assert trained.predict(frame).tolist() == expected
    assert trained.predict(pandas.DataFrame({"code": [1, 2], "a": 0}), "北京") == pytest.approx([-10, 10], abs=0.1)
    with pytest.warns(UserWarning, match="row 1 is 'new'"):
        trained.predict(pandas.DataFrame({"code": ["new"], "a": 0}), "北京")


def test_several_targets_have_a_column_each_and_tasks_without_a_model_are_counted(tmp_path):
    rows = [f"{'pqr'[row // 10]},{row % 7},{row % 7 + 0.5},{-(row % 7) - 0.5}" for row in range(21)]
    (tmp_path / "t.csv").write_text("\n".join(["task,a,u,v", *rows]))
    spec, out = f"{tmp_path}/t.csv,target=u+v,least=2", str(tmp_path / "run")
    assert command("run", "-q", "--data", spec, "--algorithm", "local", "--rounds", "99", "--out", out).code == 0
    done = command("predict", out, "--data", spec)
    first, *_, last = csv.DictReader(done.stdout.splitlines())
    assert (float(first["u"]), float(first["v"])) == pytest.approx((0.5, -0.5), abs=0.1)
    assert last == {"task": "r", "u": "", "v": ""}
    assert "such as 'r/u' that have no model: 1" in done.stderr


def test_parts_of_one_data_set_predict_by_the_first_rank_and_say_so(tmp_path):
    (tmp_path / "t.csv").write_text("\n".join(["a,y", *(f"{row},{row % 5 + 0.5}" for row in range(30))]))
    data, out = ("--data", f"{tmp_path}/t.csv"), str(tmp_path / "run")
    parts = ("--partition", "iid", "--ranks", "3", "--algorithm", "local", "--rounds", "9")
    assert command("run", "-q", *data, *parts, "--out", out).code == 0
    done = command("predict", out, *data)
    assert "the model of 'rank 0' predicts" in done.stderr
    assert done.stdout == command("predict", out, *data, "--task", "rank 0").stdout


def test_no_control_character_reaches_the_terminal(run):
    shown = command("watch", "--once", str(run)).stdout + command("report", str(run)).stdout
    assert "c\\x1b[2J" in shown
    assert "\x1b" not in shown


def test_names_are_escaped_for_each_format():
    assert escape_latex(r"[p$_$q~\ 5%") == r"{[}p\$\_\$q\textasciitilde{}\textbackslash{} 5\%"
    assert escape_markdown("a|b <i> *x* test_rmse _y") == r"a\|b &lt;i&gt; \*x\* test_rmse \_y"
    names = ["=A1", "+x", "-1+2", "@a", "-1.5", "-", "a=b"]
    assert [*map(escape_csv_cell, names)] == ["'=A1", "'+x", "'-1+2", "'@a", "-1.5", "-", "a=b"]
    assert [normalise_name(escape_csv_cell(name)) for name in names] == names


def test_a_name_is_drawn_with_a_font_that_has_it_or_as_a_number():
    pytest.importorskip("matplotlib", reason="figures are drawn by the optional package matplotlib")
    from dmtl.results.report._canvas import make_empty_figure, render_png
    from dmtl.results.report.lettering import _warn_once_of_missing_font, escape_label

    figure = make_empty_figure(2, 2)
    figure.add_subplot().set_xticks(
        [0, 1], [escape_label("\u306e", 3), escape_label("p$_$q")]
    )  # matplotlib's STIX has the first
    assert render_png(figure)  # a missing glyph would be a warning, and so an error
    assert figure.axes[0].get_xticklabels()[0].get_text() == "\u306e"
    with warnings.catch_warnings(record=True) as caught:
        _warn_once_of_missing_font.cache_clear()
        for _ in range(2):
            warnings.simplefilter("always")  # A change of the filters makes Python forget its warnings.
            assert escape_label("\U000e0fff", 3) == "3"
    assert ["no installed font" in str(warning.message) for warning in caught] == [True]


def test_a_code_that_lost_its_zeros_is_refused_with_the_fitted_spelling():
    rng = np.random.default_rng(0)
    frame = pandas.DataFrame({"site": np.repeat(["01", "04", "17", "20"], 10), "x": rng.normal(size=40)})
    frame["y"] = frame.x + rng.normal(size=40)
    model = dmtl.fit(frame, "y", task="site", folds=0)
    for site, spelling in ((1, "01"), (4.0, "04"), ("017", "17")):
        with pytest.raises(dmtl.ConfigError, match=f"but it has '{spelling}'"):
            model.predict(pandas.DataFrame({"site": [site], "x": [0.5]}))
    with pytest.raises(dmtl.ConfigError, match="but it has '01'"):
        model.adapt(frame[:10].assign(site="1"))
    with pytest.warns(UserWarning, match="not in the run"):
        model.predict(pandas.DataFrame({"site": ["2"], "x": [0.5]}))
