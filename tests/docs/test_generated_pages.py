"""The parts of the manual that scripts write are those that the scripts write today."""

import re
import runpy

from dmtl.cli._docstrings import read_page
from dmtl.settings.registry import list_component_names
from tests.support.pages import ROOT


def test_the_index_of_papers_is_current_and_has_every_method_that_is_not_ours():
    page = (ROOT / "docs/papers.md").read_text("utf-8")
    assert page == runpy.run_path(str(ROOT / "docs/site/papers.py"))["write_page"]()
    without_paper = set(list_component_names("algorithm")) - set(
        re.findall(r"\|`(.+?)`\|", page.partition("## Other names")[0])
    )
    ours = {name for name in list_component_names("algorithm") if "\nOurs." in read_page("algorithm", name).doc}
    assert without_paper == {"local", *ours}, "cite a paper after the line 'Message: ...', or write 'Ours.'"


def test_the_page_of_screens_and_attacks_is_current(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "docs/site")
    page = (ROOT / "docs/screens.md").read_text("utf-8")
    assert page == runpy.run_path(str(ROOT / "docs/site/screens.py"))["write_page"](), "run docs/site/screens.py"
    rows = dict(re.findall(r"(?m)^\|`(.+?)`\|(.*)$", page))
    assert set(rows) == {name for kind in ("screen", "pre-screen", "attack") for name in list_component_names(kind)}
    assert "|2b + 2|[Blanchard et al. 2017]" in rows["krum"]  # The paper needs 2b + 3 vectors, with the rank's own.
    assert "El Mhamdi et al. 2018" in rows["bulyan"]
    assert rows["hug"].endswith("|everything|ours|")  # Its description cites the paper that it attacks.


def test_the_table_of_default_methods_is_current():
    page = (ROOT / "docs/choices.md").read_text("utf-8")
    assert page == runpy.run_path(str(ROOT / "docs/site/defaults.py"))["write_page"](), "run docs/site/defaults.py"


def test_the_table_of_graphs_is_current():
    table = runpy.run_path(str(ROOT / "benchmarks/figures/graphs.py"))["tabulate"]()
    assert table in (ROOT / "docs/graphs.md").read_text("utf-8")
