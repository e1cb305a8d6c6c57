"""Value labels name things and make categories of fully labelled columns; a model reads new rows as its own."""

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.data._frame import Frame
from dmtl.data.file import File, adapt_file_to_loss, adapt_file_to_schema
from dmtl.settings.config import parse_config as load_config
from tests.data.test_dialects import own_pools
from tests.data.test_meanings import load, predict
from tests.support.commands import dmtl as run_command
from tests.support.reading import read_tables_with

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
pyreadstat = pytest.importorskip("pyreadstat", reason="SPSS is read by the optional package pyreadstat")

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

WORDS = ["zero", "Zero", "died", "N/A", "NA", "None", "10-19", "2", "1", "1,234", "süd", "true", "other", "other"]
LABELS = {
    "site": {1: "west", 2: "south", 3: "north", 4: "east", 5: "centre"},
    "arm": {1: "placebo", 2: "N/A", 10: "high"},
    "pain": {0: "none", 10: "worst", 999: "refused"},
}
SETTINGS = {"task": "site", "categories": "onehot", "missing": "shrunk", "outvote": True, "counted_rows": True}


def draw_table(seed, rows=150):
    """Return rows whose target is a number, two classes, three classes or a count; one site feels no pain."""
    rng = np.random.default_rng(seed)
    table = pandas.DataFrame({"site": np.arange(rows) % 5 + 1, "x": rng.normal(size=rows).round(2)})
    table["arm"] = rng.choice([1, 2, 10], rows)
    table["pain"] = rng.integers(11, size=rows) * (table.site != 2)
    score = table.x + table.pain / 5 + (table.arm == 2) + table.site / 2 + rng.normal(size=rows) - 3
    targets = [score.round(2), (score > 0) * 1, np.digitize(score, [-1, 1]), rng.poisson(np.exp(1 + score / 2))]
    return table.assign(y=targets[seed % 4])


def draw_labels(table, seed):
    """Return awkward labels for all or some codes of each column of whole numbers."""
    rng = np.random.default_rng(seed)
    labels = {}
    for name in table.select_dtypes("integer"):
        share = rng.choice([0.5, 1.0])
        codes = [code for code in np.unique(table[name]).tolist() if rng.random() < share]
        labels[name] = {code: str(rng.choice(WORDS)) for code in codes}
    return labels


def write(table, path, labels=None, **options):
    path.parent.mkdir(exist_ok=True)
    labels = {name: own for name, own in (labels or {}).items() if own and name in table}
    if path.suffix == ".dta":
        table.to_stata(path, write_index=False, value_labels=labels, version=118)
    else:
        pyreadstat.write_sav(table, str(path), variable_value_labels=labels, **options)
    return path


def write_sites(table, folder, suffix, labels, **options):
    for site, rows in table.groupby("site"):
        write(rows.drop(columns="site"), folder / f"{site}{suffix}", labels, **options)
    return folder


def fit(data, *columns, **options):
    return dmtl.fit(data, *columns, folds=0, progress=False, **options)


def list_numbers(pool, rows=slice(None)):
    return pool.classes, pool.x[rows].tobytes(), pool.y[rows].tobytes(), pool.task[rows].tolist()


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.parametrize("suffix", [".dta", ".sav"])
def test_labels_change_no_number_that_a_method_gets(suffix, seed, tmp_path):
    table = draw_table(seed)
    options = {"variable_measure": {"arm": "nominal", "pain": "scale"} if seed > 5 else {}}
    settings = SETTINGS | [{}, {"text": "arm"}, {"formula": "y ~ x * C(arm) + scale(pain) + I(arm > 1)"}][seed % 3]
    settings["labelled"] = "numbers"
    pools = []
    for name, labels in (("plain", None), ("labelled", draw_labels(table, seed))):
        whole = File(str(write(table, tmp_path / f"{name}{suffix}", labels, **options)), **settings)
        sites = File(str(write_sites(table, tmp_path / name, suffix, labels, **options)), **settings)
        pools.append([whole.load(0, 0), sites.load(0, 0)])
    for source, plain, labelled in zip((whole, sites), *pools, strict=True):
        assert list_numbers(labelled) == list_numbers(plain)
        assert len({*labelled.features}) == len(plain.features)
        for process, own in enumerate(own_pools(source, [0, 1, 0, 1, 0])):
            assert (own.schema, own.labels, own.kinds) == (labelled.schema, labelled.labels, labelled.kinds)
            assert list_numbers(own) == list_numbers(plain, plain.task % 2 == process)


@pytest.mark.parametrize("seed", range(4))
def test_labels_change_no_effect_and_no_prediction(seed, tmp_path):
    table = draw_table(seed)
    paths = [write(table, tmp_path / "plain.dta"), write(table, tmp_path / "labelled.dta", draw_labels(table, seed))]
    options = {"categories": ["arm"], "assignments": ["data.labelled=numbers"]}
    plain, labelled = (fit(path, "y", "site", out=path.with_suffix(""), **options) for path in paths)
    np.testing.assert_array_equal(labelled.effects["estimate"], plain.effects["estimate"])
    method = "probabilities" if plain.classes else "predict"
    np.testing.assert_array_equal(getattr(labelled, method)(table), getattr(plain, method)(table))
    for folder in () if plain.classes else ("plain", "labelled"):
        for path in paths:
            np.testing.assert_allclose(predict(tmp_path / folder, path), plain.predict(table))


def test_labels_name_tasks_levels_and_classes_in_the_order_of_their_codes(tmp_path):
    table = draw_table(1)
    path = write(table, tmp_path / "t.dta", LABELS | {"y": {0: "survived", 1: "died"}})
    pool = load(path, text="arm")
    assert (pool.labels, pool.kinds) == (tuple(LABELS["site"].values()), ("survived", "died"))
    assert pool.features == ("x", "arm=placebo", "arm=N/A", "arm=high", "pain")
    assert any("read as numbers: 'pain'" in note for note in load(path).notes)
    assert any("read as categories: 'arm'" in note for note in load(path).notes)
    for level in ("'high'", "10"):
        assert load(path, formula=f"y ~ relevel(arm, {level})").features == ("arm=placebo", "arm=N/A")
    np.testing.assert_array_equal(load(path, formula="y ~ I(arm == 'high')").x[:, 0], table.arm == 10)
    with pytest.raises(ConfigError, match="compares 'arm' with 'hihg'"):
        load(path, formula="y ~ I(arm == 'hihg')")
    frames = [Frame("frame", **SETTINGS).attach_frame(rows) for rows in (table, pandas.read_stata(path))]
    for source in (File(str(path), **SETTINGS), *frames):
        continued = adapt_file_to_schema(source, pool.schema, pool.kinds).load(0, 0)
        assert (continued.labels, list_numbers(continued)) == (pool.labels, list_numbers(pool))


OPINIONS = {-2: "never", -1: "rarely", 0: "at times", 2: "often", 10: "always"}


def draw_opinions():
    """Return rows with an opinion, which the second site has not asked for."""
    table = draw_table(0)[["site", "x", "y"]]
    return table.assign(opinion=np.where(table.site == 2, np.nan, np.repeat([*OPINIONS], 30)))


@pytest.mark.parametrize("suffix", [".dta", ".sav"])
def test_a_fully_labelled_feature_holds_categories_in_the_order_of_its_codes(suffix, tmp_path):
    table = draw_opinions()
    whole = write(table, tmp_path / f"all{suffix}", {"opinion": OPINIONS})
    sites = write_sites(table, tmp_path / "sites", suffix, {"opinion": OPINIONS})
    write(table[table.site == 2].drop(columns="site"), sites / f"2{suffix}")
    for path in (whole, sites):
        source = File(str(path), **SETTINGS)
        pool = source.load(0, 0)
        assert pool.features == ("x", *(f"opinion={label}" for label in OPINIONS.values()))
        assert all(own.schema == pool.schema for own in own_pools(source, [0, 1, 0, 1, 0]))
    model = fit(whole, "y", "site", out=tmp_path / "model")
    for rows in (table, table.assign(opinion=table.opinion.map(OPINIONS))):
        np.testing.assert_allclose(model.predict(rows), predict(tmp_path / "model", whole), atol=1e-6)


def test_a_labelled_feature_holds_numbers_unless_all_sites_have_words_for_all_values(tmp_path):
    table = draw_opinions()
    labels = {"opinion": OPINIONS}
    sites = write_sites(table, tmp_path / "sites", ".dta", labels)
    write(table[table.site == 1].drop(columns="site").replace({"opinion": {10: 7}}), sites / "1.dta", labels)
    digits = write(table, tmp_path / "digits.dta", {"opinion": OPINIONS | {2: "2"}})
    scale = write(table, tmp_path / "scale.sav", labels, variable_measure={"opinion": "scale"})
    for path in (sites, digits, scale):
        assert load(path).features == ("x", "opinion")
    assert len(load(sites, gaps="7").features) == 6


@pytest.mark.parametrize("term", ["I(opinion)", "scale(opinion)", "I(opinion > 0)", "poly(opinion, 2)"])
def test_a_formula_computes_with_the_codes_of_categories(term, tmp_path):
    table = draw_opinions()
    paths = [write(table, tmp_path / "plain.dta"), write(table, tmp_path / "labelled.dta", {"opinion": OPINIONS})]
    plain, labelled = (load(path, formula=f"y ~ {term}") for path in paths)
    np.testing.assert_array_equal(labelled.x, plain.x)


def test_a_fully_labelled_target_has_classes_unless_numbers_are_asked_for(tmp_path):
    kinds = {code: f"kind {letter}" for code, letter in enumerate("zyxwvutsrqpo", 1)}
    path = write(draw_table(0).assign(y=np.arange(150) % 12 + 1), tmp_path / "t.dta", {"y": kinds})
    source = File(str(path), target_kind="scales", **SETTINGS)
    assert source.load(0, 0).kinds == tuple(kinds.values())
    assert adapt_file_to_loss(source, "least-squares").load(0, 0).classes == 0
    assert load(path, target_kind="numbers").classes == 0


def test_labelled_codes_are_numbers_on_request(tmp_path):
    path = write(draw_opinions(), tmp_path / "t.dta", {"opinion": OPINIONS})
    settings = {"data": {"name": "file", "path": str(path), **SETTINGS, "labelled": "numbers"}}
    assert dmtl.plan(load_config(settings)).pool.features == ("x", "opinion")


def test_the_declared_measure_of_most_files_decides_the_kind(tmp_path):
    table = draw_table(2)
    write_sites(table, tmp_path, ".sav", LABELS, variable_measure={"arm": "nominal", "y": "scale"})
    write(table[:9].drop(columns="site"), tmp_path / "0.sav", variable_measure={"pain": "nominal", "y": "nominal"})
    pool = load(tmp_path)
    assert (pool.features, pool.classes) == (("x", "arm=placebo", "arm=N/A", "arm=high", "pain"), 0)


@pytest.mark.parametrize("suffix", [".dta", ".sav"])
@pytest.mark.parametrize("formula", ["", "y ~ x + C(arm) + scale(pain) + (1 | site)"])
def test_new_rows_may_have_codes_or_labels_and_keep_their_gaps(suffix, formula, tmp_path):
    table = draw_table(0)
    table.loc[::7, "pain"] = 999
    columns = {"formula": formula} if formula else {"target": "y", "task": "site", "categories": ["arm"]}
    meant = table.replace(999, np.nan)
    expected = fit(meant, **columns).predict(meant)
    path = write(table, tmp_path / f"t{suffix}", LABELS, missing_ranges={"pain": [{"lo": 900, "hi": np.inf}]})
    model = fit(path, **columns, gaps="refused" if suffix == ".dta" else "", out=tmp_path / "model")
    named = table.assign(**{name: [own.get(code, code) for code in table[name]] for name, own in LABELS.items()})
    for rows in (table, named, named.replace("high", "High"), named.astype(dict.fromkeys(LABELS, "category"))):
        np.testing.assert_allclose(model.predict(rows), expected, atol=1e-6)
        rows.to_csv(tmp_path / "new.csv", index=False)
        np.testing.assert_allclose(predict(tmp_path / "model", tmp_path / "new.csv"), expected, atol=1e-6)
    np.testing.assert_allclose(model.predict(table[::5], task="1"), expected[::5], atol=1e-6)
    shifted = LABELS | {"arm": {code + 1: label for code, label in LABELS["arm"].items()}}
    renumbered = write(table.assign(arm=table.arm + 1), tmp_path / "renumbered.dta", shifted)
    for new in (path, write(table, tmp_path / "bare.dta"), renumbered):
        np.testing.assert_allclose(predict(tmp_path / "model", new), expected, atol=1e-6)


def test_a_missing_code_of_one_site_is_a_gap_at_that_site_alone(tmp_path):
    table = draw_table(0)
    folder = write_sites(table, tmp_path / "sites", ".sav", None)
    write_sites(table[table.site == 1], folder, ".sav", None, missing_ranges={"pain": [9]})
    model = fit(folder, "y", "site")
    meant = table.assign(pain=table.pain.mask((table.site == 1) & (table.pain == 9)))
    assert meant.pain.hasnans
    expected = fit(meant, "y", "site").predict(meant)
    with pytest.warns(UserWarning, match="other tasks of the run had it as a gap"):
        np.testing.assert_allclose(model.predict(table), expected, atol=1e-6)
    np.testing.assert_allclose(model.predict(table[::5][[*model.features]].to_numpy(), "1"), expected[::5], atol=1e-6)


def test_a_text_that_may_be_a_code_or_a_label_is_refused(tmp_path):
    table = draw_table(0)
    model = fit(write(table, tmp_path / "t.dta", {"arm": {1: "0", 2: "1", 10: "2+"}}), "y", "site")
    for texts in (table.arm.astype(str), table.arm.map({1: "0", 2: "1", 10: "2+"})):
        np.testing.assert_array_equal(model.predict(table.assign(arm=texts)), model.predict(table))
    with pytest.raises(ConfigError, match="'1', which may be a code or a label"):
        model.predict(table.assign(arm="1"))


def test_sites_that_number_their_labels_differently_are_refused(tmp_path):
    table = draw_table(0)
    write_sites(table, tmp_path, ".dta", {"arm": {1: "a", 2: "b", 10: "c"}})
    write_sites(table[table.site == 3], tmp_path, ".dta", {"arm": {1: "b", 2: "a", 10: "c"}})
    with pytest.raises(ConfigError, match=r"label 'b' of 'arm' has the code 2 in .*1\.dta.* and 1 in .*the same codes"):
        load(tmp_path)


def test_a_rare_label_stays_at_its_site(tmp_path):
    table = draw_table(0).assign(patient=np.arange(150))
    write_sites(table, tmp_path, ".dta", LABELS | {"patient": {code: f"Smith {code}" for code in range(150)}})
    board = {}
    own_pools(File(str(tmp_path), min_count=3), range(5), board=board)
    assert "placebo" in repr(board)
    assert "Smith" not in repr(board)
    report = run_command("check", "--data", f"{tmp_path},min_count=3").stdout
    assert "column 'arm': names 'placebo', 'N/A', 'high'" in " ".join(report.split())


def test_a_stored_model_whose_labels_replaced_the_codes_keeps_its_reading(tmp_path):
    labels = {"site": LABELS["site"], "arm": {1: "placebo", 2: "low", 10: "high"}}
    path = write(draw_table(0), tmp_path / "t.dta", labels)
    with read_tables_with(by_codes=False):
        fit(path, "y", "site", out=tmp_path / "model")
    texts = pandas.read_stata(path)
    np.testing.assert_allclose(predict(tmp_path / "model", path), fit(texts, "y", "site").predict(texts), atol=1e-6)


@pytest.mark.parametrize(
    "classes", [("01", "02", "10"), ("007", "020", "300"), ("-1", "+0", "+1.0"), ("FALSE", "TRUE")]
)
def test_classes_keep_their_spelling(classes, tmp_path):
    table = draw_table(len(classes) - 1)
    codes = table.y.tolist()
    table["y"] = np.array(classes)[codes]
    table.to_parquet(tmp_path / "t.parquet")
    table.to_csv(tmp_path / "t.csv", index=False)
    for data in [table, tmp_path / "t.parquet", *[tmp_path / "t.csv"] * classes[0].startswith("0")]:
        pool = load(data)
        assert (pool.kinds, pool.y.tolist()) == (classes, codes)
