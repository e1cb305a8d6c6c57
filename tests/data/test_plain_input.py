"""Paths with an equals sign, and the limits that refuse huge settings before any work is done."""

from pathlib import Path

import pytest

from dmtl.core.errors import ConfigError
from dmtl.inputs.files import read_input, read_text
from dmtl.settings.settings import combine_settings
from dmtl.settings.specs import parse_spec
from dmtl.study._suite import expand_suite
from dmtl.study.grid import parse_over, read_study
from tests.support.commands import dmtl


@pytest.fixture(autouse=True)
def _work_in_a_new_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("path", ["year=2020/rows.csv", "task=sleep.csv", "/a/year=2020/{rank}.csv", "year=2020"])
@pytest.mark.parametrize("name", ["file", "images"])
def test_a_path_may_have_an_equals_sign(name, path):
    Path("year=2020").mkdir()
    assert parse_spec(f"{name}:{path},target=y", "data") == {"name": name, "": path, "target": "y"}
    assert parse_spec(f"{name}:target=a.b,path={path}", "data") == {"name": name, "path": path, "target": "a.b"}


def test_a_run_and_a_study_read_paths_with_an_equals_sign():
    pytest.importorskip("pandas")
    summaries = []
    for folder in map(Path, ("plain", "year=2020")):
        folder.mkdir()
        (folder / "rows.csv").write_text("site,x,y\n" + "".join(f"s{n % 3},{n / 7},{n % 11 / 3}\n" for n in range(60)))
        (folder / "links.txt").write_text("0 1\n1 2\n")
        files = "--data", f"{folder}/rows.csv,target=y", "--topology", f"{folder}/links.txt", "--out", f"{folder}/out"
        done = dmtl("run", *files, "--task", "site", "--algorithm", "diffusion", "--rounds", "3")
        assert done.code == 0, done.stderr
        summaries.append(dmtl("summary", f"{folder}/out").stdout)
    assert "3 tasks" in summaries[0] == summaries[1]
    paths = ["plain/rows.csv,target=y", "year=2020/rows.csv,target=y"]
    assert parse_over(["data=" + ",".join(paths)]) == {"data": paths}


@pytest.mark.parametrize("form", ["a{} = 1", "[a{}]", "b = {{ a{} = 1 }}"])
@pytest.mark.parametrize("level", [".a", ' . "a=,#"', ".'a'"])
@pytest.mark.parametrize("read", [read_input, read_text])
def test_dotted_keys_count_as_nesting(form, level, read):
    Path("deep.toml").write_text(form.format(level * 99))
    assert read("deep.toml") == form.format(level * 99)
    Path("deep.toml").write_text(form.format(level * 20_000))
    with pytest.raises(ConfigError, match="DMTL_MAX_NESTING"):
        read("deep.toml")


def test_only_dots_in_keys_count():
    dots = ".a" * 200
    text = f"a = '{dots}' # {dots}\nb = '''\n{dots}'''\nc = {[0.5] * 200}"
    Path("flat.toml").write_text(text)
    assert read_input("flat.toml") == text
    with pytest.raises(ConfigError, match="DMTL_MAX_NESTING"):
        combine_settings({}, {}, [f"data={{a{dots} = 1}}"])


@pytest.mark.parametrize(
    ("over", "seeds"),
    [
        (["screen=median,average"], 500_000),
        (["ranks=1..1000", "rounds=1..1000"], 1),
        (["screen=krum:f=1..1000,m=1..1000,k=1..1000"], 1),
        (["attack=standard"], 100_000),
    ],
)
def test_a_huge_study_is_refused(over, seeds):
    with pytest.raises(ConfigError, match=r"100,000 runs in a study.*DMTL_MAX_RUNS"):
        expand_suite(read_study("", {}, parse_over(over), seeds))
