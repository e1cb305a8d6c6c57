"""Formulas and binomial totals in the readers: R's columns, the same at all sites, and nothing that is run."""

import msgspec
import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data._frame import Frame
from dmtl.data.file import File
from dmtl.data.tables.schema import Schema

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
pytest.importorskip("formulaic", reason="formulas are read by the optional package formulaic")

# The columns of R's model.matrix for draw_rows(), each multiplied by the number of the row and summed.
R_COLUMNS = {
    "x*a+log(z)": [15556, 92, 100, 472.813876, 5181.6, 4610.8],
    "a/x": [92, 100, 5763.6, 5181.6, 4610.8],
    "a+a:b": [92, 100, 48, 42, 30],
    "poly(x,3)": [-2.17975662, 1.74670581, -2.64719373],
    "bs(x,df=5)": [43.4969231, 73.0345501, 67.2290933, 46.0847823, 28.752532],
    "ns(z,3)+ns(x,knots=c(45,55))": [45.307813, 105.117745, -2.56786832, 51.9344858, 110.221629, -7.61726936],
    "scale(x)+I(scale(log(z))^2)": [-10.4537455, 332.748477],
    "factor(k)+k:b": [92, 108, 380, 228],
    "relevel(factor(a),ref='q')+I(x>50&b=='u')": [108, 100, 73],
    "I(z>5):x": [6573.5, 8982.5],
    "ns(pmax(z,5),3)": [23.8027155, 76.8232776, 14.6322079],
    "bs(pmin(z,7),df=5)": [34.2916408, 34.1652691, 38.1800439, 7.7334444, 139],
    "ns(x,3,Boundary.knots=c(45,60))": [13.1502988, 80.6450186, 45.2776563],
    "scale(x,scale=F)": [-69],
    "(x+a+b)^2-a:b": [15556, 92, 100, 120, 5181.6, 4610.8, 6522],
}


def draw_rows():
    row = np.arange(1, 25)
    return pandas.DataFrame(
        {
            "site": (row - 1) // 6,
            "y": np.sqrt(row),
            "x": 40 + row * 7 % 23 + row / 10,
            "z": 1 + row * 5 % 11,
            "a": np.array(["p", "q", "r"])[row % 3],
            "b": np.array(["u", "v"])[row // 5 % 2],
            "k": 1 + row // 2 % 3,
            "visit date": "2024-05-06",
        }
    )


def read(formula, rows=None, **settings):
    source = Frame("rows", task="site", formula=formula, categories="onehot", missing="shrunk", **settings)
    return source.attach_frame(draw_rows() if rows is None else rows).load(0, 0)


@pytest.mark.parametrize("terms", R_COLUMNS)
def test_the_features_are_those_of_r(terms):
    np.testing.assert_allclose(np.arange(1, 25) @ read(f"y ~ {terms}").x, R_COLUMNS[terms], rtol=1e-7)


def test_features_are_named_by_their_terms_and_grouping_terms_mark_them():
    pool = read("y ~ x * b + C(k, Treatment(2)) + poly(z, 2) + (1 + x:b + poly(z,2) | site)")
    assert pool.features == ("x", "b=v", "k=1", "k=3", "poly(z, 2)[1]", "poly(z, 2)[2]", "x:b=v")
    assert pool.schema.formula.random_features == (4, 5, 6)


def test_a_dot_stands_for_the_other_columns_and_names_may_be_anything():
    assert read("y ~ . - `visit date` - a + (1 | site/k)").features == ("x", "z", "b=v")
    rows = draw_rows().rename(columns={"x": "body mass", "z": "Solar.R", "y": "yield"})
    pool = read("log(yield) ~ I(`body mass` / Solar.R)", rows)
    np.testing.assert_array_equal(pool.x[:, 0], rows["body mass"] / rows["Solar.R"])
    np.testing.assert_array_equal(pool.y, np.log(rows["yield"]))


def test_a_formula_follows_the_order_of_a_categorical_and_a_plain_fit_says_that_it_does_not():
    rows = draw_rows()
    rows["a"] = pandas.Categorical(rows["a"], ["r", "unused", "p", "q"])
    rows["k"] = pandas.Categorical(rows["k"], [3, 2, 1])
    rows["b"] = pandas.Categorical(rows["b"], ["v", "u"])
    pool = read("b ~ a + k", rows)
    assert pool.features == ("a=p", "a=q", "k=2", "k=1")
    assert np.array(pool.kinds)[pool.y.astype(int)].tolist() == rows["b"].tolist()
    assert pool.kinds == ("v", "u")
    plain = read("", rows[["site", "y", "a"]])
    assert plain.features == ("a=p", "a=q", "a=r")
    assert any("is 'p', the first by name, and not 'r'" in note for note in plain.notes)


def test_a_plain_fit_keeps_a_categorical_of_numbers_and_says_that_classes_are_ordered_by_name():
    rows = draw_rows()[["site", "b", "k"]].astype({"k": "category", "b": pandas.CategoricalDtype(["v", "u"])})
    notes = " ".join(read("", rows, target="b").notes)
    assert "columns of categories: 'k'" in notes
    assert "the reference level of 'b' is 'u', the first by name, and not 'v'" in notes


@pytest.mark.parametrize(
    ("left", "classes"),
    [("relevel(factor(a), ref='q')", "qpr"), ("factor(a, levels=c('r', 'q', 'p'))", "rqp"), ("factor(z)", None)],
)
def test_the_left_side_declares_and_orders_classes(left, classes):
    rows = draw_rows()
    pool = read(f"{left} ~ x", rows)
    assert pool.kinds == tuple(classes or map(str, range(1, 12)))
    assert np.array(pool.kinds)[pool.y.astype(int)].tolist() == rows["a" if classes else "z"].astype(str).tolist()


@pytest.mark.parametrize("kind", [bool, "boolean", object])
def test_a_logical_column_has_two_levels(kind):
    rows = draw_rows().assign(old=lambda rows: (rows["z"] > 5).astype(kind))
    rows.loc[0, "old"] = False if kind is bool else None
    assert read("y ~ old / x", rows).features == ("old", "old=False:x", "old=True:x")
    assert read("y ~ x * old", rows).features == ("x", "old", "x:old")
    assert read("y ~ poly(x, 2) + x:old", rows).features[2:] == ("x:old",)


def test_the_size_of_a_formula_is_that_of_its_features():
    assert len(read("y ~ (x + z + k + log(x) + log(z))^5").features) == 31
    assert read("y ~ b * . - b:`visit date` - `visit date`").features[:2] == ("b=v", "x")


def test_a_random_slope_is_the_line_of_a_polynomial():
    assert read("y ~ z + poly(x, 3) + scale(k) + (x + k | site)").schema.formula.random_features == (1, 4)


@pytest.mark.parametrize("offset", ["log(z)", "(log(z))", "log(z / 2) + log(x) - log(x / 2)", "0 + log(z)"])
def test_the_loss_follows_from_the_meaning_of_an_offset(offset):
    rows = draw_rows()
    counts = read(f"k ~ x + offset({offset})", rows)
    np.testing.assert_allclose(counts.exposure, rows["z"])
    logarithms = read(f"log(y) ~ x + offset({offset})", rows)
    assert logarithms.exposure is None
    np.testing.assert_allclose(logarithms.y, np.log(rows["y"] / rows["z"]), atol=1e-12)


@pytest.mark.parametrize(
    ("formula", "settings"),
    [
        ("cbind(k, n - k) ~ x", {}),
        ("k ~ x", {"trials": "n"}),
        ("k ~ x + offset(log(n))", {}),
        ("k ~ x", {"exposure": "n"}),
        ("y ~ x + offset(n)", {}),
        ("y ~ x", {"row_weights": "n"}),
        ("y ~ x + (1 | site/n)", {}),
    ],
    ids=str,
)
def test_a_gap_that_cannot_be_filled_leaves_its_row_out(formula, settings):
    rows = draw_rows().assign(n=lambda rows: (4 + rows.index % 2).where(rows.index != 7))
    pool, expected = (read(formula, table, counted_rows=True, **settings) for table in (rows, rows.dropna()))
    np.testing.assert_equal(*((one.x, one.y, one.weights, one.exposure, one.group) for one in (pool, expected)))
    assert "rows without a value of 'n', which are left out: 1" in pool.notes


@pytest.mark.parametrize("term", ["a", "relevel(a, 'p')"])
@pytest.mark.parametrize(("empty", "features"), [("y", ("a=r", "x")), ("x", ("a=p", "a=r", "x"))])
def test_a_reference_level_has_complete_rows(term, empty, features):
    rows = draw_rows()
    rows.loc[rows["a"] == "p", empty] = np.nan
    assert read(f"y ~ {term} + x", rows, counted_rows=True).features == features


def test_a_gap_is_one_in_every_feature_that_needs_the_cell():
    rows = draw_rows()
    rows.loc[3, "x"] = np.nan
    gaps = np.isnan(read("y ~ I(x > 50) + x:b + z + ns(x, 2)", rows).x)
    assert gaps[3].tolist() == [True, False, True, True, True]
    assert gaps.sum() == 4


def write_sites(folder, rows):
    for site, own in rows.groupby("site"):
        own.drop(columns="site").to_csv(folder / f"{site}.csv", index=False)


def test_the_levels_of_a_factor_of_numbers_are_numbers(tmp_path):
    write_sites(tmp_path, draw_rows())
    floats = draw_rows()[:6].drop(columns="site").assign(k=[1.0, 2.0, 3.0, np.nan, 1.0, 2.0])
    floats.to_csv(tmp_path / "0.csv", index=False, na_rep="NA")
    pool = File(str(tmp_path), formula="y ~ factor(k)", missing="shrunk").load(0, 0)
    assert pool.features == ("k=2", "k=3")
    np.testing.assert_array_equal(pool.x[:4], [[0, 0], [1, 0], [0, 1], [np.nan, np.nan]])
    halves = read("y ~ factor(k)", draw_rows().assign(k=lambda rows: rows["k"] / 4))
    assert any("is '0.5', which is not its least number" in note for note in halves.notes)


@pytest.mark.parametrize(
    ("terms", "shift", "counts"),
    [
        ("t * scale(x) + z", 0, (0, 0, 0, 0, 0)),
        ("t * scale(x) + z", 15, (1, 1, 1, 0, 1)),
        ("t * center(x) + z", 15, (1, 1, 0, 0, 0)),
        ("t + ns(x, 2)", 0, (1, 0, 1, 1)),
        ("t * ns(x, knots=0, Boundary.knots=c(-2, 2))", 15, (0,) * 6),
    ],
)
def test_the_effects_are_marked_whose_meaning_a_few_sites_can_change(terms, shift, counts):
    rng = np.random.default_rng(0)
    rows = pandas.DataFrame(rng.normal(size=(4000, 4)), columns=list("txzy")).assign(site=np.arange(4000) % 20)
    rows["x"] += shift * (rows["site"] == 0)
    assert read(f"y ~ {terms}", rows).deciding_tasks == counts


def test_a_site_with_wild_values_or_too_few_rows_has_no_say_in_a_transform(tmp_path):
    honest = draw_rows()
    wild = honest[:6].assign(site=4, x=1e9)
    tiny = honest[:2].assign(site=5, x=70.0)
    write_sites(tmp_path, pandas.concat([honest, wild, tiny]))
    learnt = File(str(tmp_path), formula="y ~ scale(x)", min_count=3).load(0, 0).schema.formula.learnt
    np.testing.assert_allclose(learnt["scale(x)"], [honest["x"].mean(), honest["x"].std()])


def test_knots_of_sites_that_keep_their_rows_are_near_the_quantiles_and_are_no_values_of_rows(tmp_path):
    rng = np.random.default_rng(0)
    rows = pandas.DataFrame({"site": np.arange(600) % 6, "x": rng.gamma(4, size=600), "y": rng.normal(size=600)})
    write_sites(tmp_path, rows)
    (knots,) = File(str(tmp_path), formula="y ~ ns(x, 4)", min_count=3).load(0, 0).schema.formula.learnt.values()
    np.testing.assert_allclose([(rows["x"] < knot).mean() for knot in knots], np.linspace(0, 1, 5), atol=0.02)
    assert np.abs(np.subtract.outer(knots, rows["x"].to_numpy())).min() > 1e-6


def test_higher_moments_need_more_rows(tmp_path):
    write_sites(tmp_path, draw_rows())
    with pytest.raises(ConfigError, match="no site has enough values"):
        File(str(tmp_path), formula="y ~ poly(x, 2)", min_count=3).load(0, 0)


@pytest.mark.parametrize(
    ("formula", "message"),
    [
        ("y ~ open('ran', 'w')", "open is no function of formulas"),
        ("y ~ I((lambda: x)())", "is no expression|is not allowed"),
        ("y ~ np.load(x)", "load is no function"),
        ("y ~ {x[0]}", "is not allowed"),
        ("y ~ poly(x, degree=len(z))", "is no number, text or list"),
        pytest.param("y ~ " + "+".join(f"x{n}" for n in range(20_000)), "more than 5,000 terms", id="long sum"),
        pytest.param(f"y ~ ({'+'.join(f'x{n}' for n in range(30))})^30", "more than 5,000 terms", id="high power"),
        ("y ~ bs(x, 50):bs(z, 50):a", "at least 7,500 features"),
        ("y ~ " + ":".join(f"I(x > {n})" for n in range(9)), "too many categorical columns"),
        ("y ~ (x - x) / z", "no term left on one side of /"),
        ("y ~ x + (z - 1)", "removes an intercept"),
        ("y ~ (x + z)^k", "exponent"),
        ("y ~ factor(a, levels=c('q', 'p'))", "lists the levels of 'a' without 'r'"),
        ("y ~ x + offset(log(z))", "row 2 is no count.*Name it"),
        ("y ~ log(x - 50)", r"row 1: log\(x - 50\) has no finite value"),
        ("y ~ xx", "no column 'xx'. Did you mean 'x'"),
        ("y ~ x +", "cannot be read"),
        ("~ x", "names no target"),
        ("y ~ 0 + a", "removes an intercept"),
        ("y ~ C(a, ref='s')", "That column has: 'p', 'q', 'r'"),
        ("y ~ poly(k, 3)", "more different values"),
        ("y ~ x + (z | site)", "without its fixed effect"),
        ("y ~ x + (x || site)", "uncorrelated"),
        ("y ~ (1 | site) + (1 | a)", r"crossed groups.*\(1 \| site/patient\).*C\(item\)"),
        ("y ~ (1 | site/a/b)", "more than one level"),
        ("y ~ x + (x | site/a)", "slope at the level within"),
        ("y ~ (1 | site/x)", "each 'x' has a single row"),
        ("y ~ (1 | site/`visit date`)", "is the only one of its task"),
        ("b ~ offset(x)", "offset, which is for numbers and counts"),
        ("cbind(z, k - z) ~ x", "row 1 is no whole number from 0 to"),
    ],
)
def test_a_wrong_formula_is_refused_with_the_way_out(formula, message):
    with pytest.raises(ConfigError, match=message):
        read(formula)


def test_a_stored_formula_is_checked_when_it_is_read():
    stored = msgspec.json.encode(read("y ~ log(x)").schema)
    assert msgspec.json.decode(stored, type=Schema).formula.features == ("log(x)",)
    with pytest.raises((ConfigError, msgspec.ValidationError), match="exec is no function"):
        msgspec.json.decode(stored.replace(b"log(x)", b"exec(x)"), type=Schema)


def test_three_ways_to_give_totals_make_the_same_weighted_rows():
    rows = pandas.DataFrame({"site": [1, 1, 2, 2], "x": [1.0, 2, 3, 4], "k": [0, 2, 5, 0], "n": [3, 8, 5, 0]})
    shares = rows.assign(k=rows["k"] / rows["n"])
    pools = [
        read("cbind(k, n - k) ~ x", rows),
        read("", rows, target="k", trials="n"),
        read("", shares, target="k", row_weights="n", target_kind="classes"),
    ]
    for pool in pools:
        table = np.column_stack((pool.x, pool.y, pool.weights, pool.group))
        assert table.tolist() == [[1, 0, 3, 0], [2, 0, 6, 1], [2, 1, 2, 1], [3, 1, 5, 2]]
    with pytest.raises(ConfigError, match="the total of a share is its weight"):
        read("", shares, target="k", trials="n")
