"""Advice is spelt in the terms of the entry point, and works when the user copies it."""

import json
import pickle
import re
import shlex
from contextlib import nullcontext

import msgspec
import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.cli.main import cli
from dmtl.inputs.advice import (
    StoredText,
    advise,
    format_stored_text,
    to_stored_text,
    use_command_line,
    use_entry_point,
)
from dmtl.inputs.kinds import add_reason

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def clinics(name="w", cells=None):
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"site": np.repeat(list("abcd"), 12), "x": rng.normal(size=48)})
    table["y"] = 20 * table["x"] + rng.normal(size=48)
    table[name] = np.resize(cells, 48) if cells else np.arange(48) % 7
    return table


def among_numbers(name, cell):
    return clinics(name, [*map(str, np.arange(47) % 7), cell])


FAULTS = {
    "text among numbers": (among_numbers("w", "x"), {}, {"data.gaps", "data.text", "data.drop"}),
    "blanks and a quote": (among_numbers("body mass", "didn't say"), {}, {"data.gaps", "data.text", "data.drop"}),
    "a plus and a comma": (among_numbers("Na+", "no,never"), {}, {"data.gaps", "data.text", "data.drop"}),
    "a comma in the name": (among_numbers("a,b", "-x"), {}, {"data.gaps", "data.text", "data.drop"}),
    "two spellings": (clinics("w", ["north", "North", "south"]), {}, {"data.text"}),
    "open decimal mark": (
        clinics("w", ["1,234", "2,500", "3,125"]),
        {"sep": "\t", "float_format": "%.0f"},
        {"data.decimal"},
    ),
}


def command(*words):
    return cli.main([*map(str, words)], standalone_mode=False)


def by_keywords(path, advice="", out=None):
    keywords = eval(f"dict({advice})")  # as the user pastes it
    return dmtl.fit(path, "y", "site", folds=0, out=out, **keywords)


def by_flags(path, advice="", out=None):
    options = "--target", "y", "--task", "site", "--folds", 0, "--out", out or path.with_name("model"), "--overwrite"
    assert not command("fit", path, *options, *shlex.split(advice))


def by_settings(path, advice=""):
    data = f"{path},target=y,task=site,categories=onehot,missing=mean,{advice}".rstrip(",")
    assert not command("run", "--data", data, "--algorithm", "local", "--print-config")


def spelt(advice, way):
    with use_entry_point("run" if way is by_settings else "fit"):
        if way is by_keywords:
            return format_stored_text((advice,))
        with use_command_line():
            return format_stored_text((advice,))


@pytest.mark.parametrize("way", [by_keywords, by_flags, by_settings])
@pytest.mark.parametrize("fault", FAULTS)
def test_each_advice_of_an_error_mends_it(fault, way, tmp_path):
    table, dialect, settings = FAULTS[fault]
    path = tmp_path / "task=sleep.csv" if way is not by_settings else tmp_path / "sleep.csv"
    table.to_csv(path, index=False, **dialect)
    with pytest.raises(dmtl.ConfigError) as caught:
        way(path)
    assert path.name in str(caught.value)
    assert {advice.setting for advice in caught.value.advice} == settings
    for advice in caught.value.advice:
        assert spelt(advice, way) in str(caught.value)
        way(path, spelt(advice, way))


def test_an_error_survives_pickling_with_its_advice():
    with pytest.raises(dmtl.ConfigError, match='give gaps="x"') as caught:
        by_keywords(among_numbers("w", "x"))
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (str(copy), copy.advice) == (str(caught.value), caught.value.advice)


@pytest.mark.parametrize("way", [by_keywords, by_flags])
def test_a_stored_note_is_spelt_by_the_entry_point_that_shows_it(way, tmp_path, capsys):
    clinics("id").to_csv(tmp_path / "t.csv", index=False)
    way(tmp_path / "t.csv", out=tmp_path / "model")
    capsys.readouterr()
    command("summary", tmp_path / "model", "--json")
    note = "the column 'id' is a feature; {} leaves identifiers out."
    assert note.format("--drop id") in json.loads(capsys.readouterr().out)["notes"]
    assert note.format('drop="id"') in pickle.loads(pickle.dumps(dmtl.load(tmp_path / "model"))).summary().notes


@pytest.mark.parametrize("way", [by_keywords, by_flags])
def test_the_advice_on_summaries_keeps_them_back(way, tmp_path):
    clinics().to_csv(tmp_path / "t.csv", index=False)
    way(tmp_path / "t.csv", out=tmp_path / "shared")
    with use_command_line() if way is by_flags else nullcontext():
        (advice,) = re.findall(r"\((.*) keeps them back", dmtl.load(tmp_path / "shared").summary().notes[-1])
    way(tmp_path / "t.csv", advice, out=tmp_path / "kept")
    assert dmtl.load(tmp_path / "kept").summary().method == "empirical-bayes"


def test_no_setting_is_advised_that_the_entry_point_lacks():
    with pytest.raises(dmtl.ConfigError, match=r'with task="NAME"\.$'):
        dmtl.fit(clinics(), "y")
    model = by_keywords(clinics())
    with pytest.raises(dmtl.ConfigError, match=r"had numbers there\. Correct it\.$"):
        model.predict(among_numbers("w", "x"))
    table = among_numbers("w", "x")
    with pytest.raises(dmtl.ConfigError, match=r"Correct it\. Or leave it out\.$"):
        dmtl.MultiTaskRegressor(task="site").fit(table.drop(columns="y"), table["y"])


def test_a_column_given_as_weights_of_the_graph_leads_to_the_weights_of_rows():
    with pytest.raises(dmtl.ConfigError, match='give row_weights="w"'):
        by_keywords(clinics(), "weights='w'")


def test_a_tagged_sentence_is_stored_alone_and_beside_advice():
    tagged = add_reason("The screen is median", "a rank is Byzantine")
    for text in (tagged, tagged + advise("seed", 3, " Give {}."), advise("seed", 3, "Give {}. ") + tagged):
        stored = msgspec.json.decode(msgspec.json.encode(to_stored_text(text)), type=StoredText)
        assert format_stored_text(stored) == text


@pytest.mark.parametrize("options", [{"byzantine": 1}, {"algorithm": "laplacian", "screen": "median"}])
def test_a_fit_with_tagged_notes_is_stored_and_pickled(options, tmp_path):
    table = clinics().assign(site=np.repeat(list("abcdef"), 8))
    fitted = dmtl.fit(table, target="y", task="site", folds=0, rounds=20, out=tmp_path / "model", **options)
    notes = fitted.summary().notes
    assert notes == dmtl.load(tmp_path / "model").summary().notes
    assert notes == pickle.loads(pickle.dumps(fitted)).summary().notes
    assert fitted.summary().to_dict()["notes"] == list(notes)
