"""Write docs/papers.md from the sources that the methods name: ``python docs/site/papers.py``."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from textwrap import fill

import dmtl
from dmtl.cli._docstrings import Page, read_page
from dmtl.results.scores.reader import format_spec
from dmtl.settings.aliases import ALIASES, MISSING_COMPONENTS
from dmtl.settings.families import is_screened_variant
from dmtl.settings.registry import list_component_names
from dmtl.settings.settings import merge_options

HERE = Path(__file__).parent
INTRODUCTION = """\
# From paper to method

Run a method by `dmtl run --algorithm METHOD`. `dmtl show METHOD` has its update, all its sources, and its differences
from the paper. `auto` and the methods that it chooses are ours, and so is `adaptive-gossip`.

* **Defence** against Byzantine ranks: *built in*, by a `--screen` of your choice, by `--screen auto`, or *none*.
* **Fidelity**: *exact* solves the paper's problem or takes its steps. *Adapted* differs in stated ways, most often by
  neighbours in place of a server. *Reconstructed* was written without the paper's text. *Variant if screened*: with
  `--screen auto` the penalty becomes another estimator, a posterior mean, and should be reported as a variant.

The asynchronous trace norm of Baytas et al. is `trace-norm:form=asynchronous`; `amtl` takes only their relaxed steps.

|paper|method|defence|fidelity|
|-|-|-|-|
"""
OTHER_NAMES = """
## Other names

These names from papers, and from the libraries ByzFL and Blades, work in commands, configuration files and Python.
Capitals, hyphens and underscores do not matter, so `MultiKrum` and `Trimmedmean` work too. A run stores dmtl's name. It
prints how that component differs from the paper or library, as does `dmtl show NAME`. Inside another component, write
dmtl's name.

Settings and their defaults are always those of `dmtl show NAME`. Both libraries attack and aggregate at a server,
whereas here each rank screens the models of its neighbours, so equal names do not give equal figures.

|name|kind|runs as|
|-|-|-|
{rows}

`--attack` also takes the name of a poison. dmtl refuses these names, because it does not have them:
{absent}.
"""
FORMS = {"trace-norm:form=asynchronous": "Baytas"}
"""A form of a method -> the first author of its paper, which is not the first source of the method."""
_CITATION = re.compile(
    r"^(?P<first>(?:[A-Z]\. |Di |El )?[A-Z][a-z]\w*)(?:, [A-Z][\w -]+?)*?(?: and (?P<last>[A-Z][\w -]+?)| et al\.), "
    r"(?P<rest>(?s:.*?))(?<![\d.:])(?P<year>(?:19|20)\d\d)(?![\d.]\d)|"
    r"^(?P<single>[A-Z][a-z]\w*), \"(?s:.*?)(?P<single_year>(?:19|20)\d\d)",
    re.MULTILINE,
)


def cite(page: Page, author: str = "") -> str:
    """Return the first source of a method, or that of an author, as a link where its number is known."""
    sources = page.doc[page.doc.rfind("\nMessage") + 1 :]
    citation = next((each for each in _CITATION.finditer(sources) if each[0].startswith(author)), None)
    return format_citation(citation) if citation else ""


def cite_last_paragraph(page: Page) -> str:
    """Return the source with which the last paragraph of a description begins, or an empty string."""
    citation = _CITATION.match(page.doc.rpartition("\n\n")[2])
    return format_citation(citation) if citation else ""


def format_citation(citation: re.Match[str]) -> str:
    """Return the authors and the year of a source, as a link where its number is known."""
    first = citation["first"] or citation["single"]
    is_pair = citation[0].startswith(f"{first} and ")
    authors = first if citation["single"] else f"{first} and {citation['last']}" if is_pair else f"{first} et al."
    label = f"{authors} {citation['year'] or citation['single_year']}"
    text = " ".join(citation[0].split())
    works = tomllib.loads((HERE / "references.toml").read_text("utf-8"))
    matches = [(len(title), number) for number, titles in works.items() for title in titles if title in text]
    if not matches:
        return label
    _, number = max(matches)
    url = f"https://arxiv.org/abs/{number[6:]}" if number.startswith("arXiv") else f"https://doi.org/{number}"
    return f"[{label}]({url.replace('(', '%28').replace(')', '%29')})"


def judge_defence(method: str) -> str:
    """Return what bounds the influence of one Byzantine rank among eight, by planning such a run."""
    settings = {"algorithm": method, "topology": "complete", "byzantine": "1", "attack": "sign-flip", "rounds": 10}
    for screen, defence in (("average", "built in"), ("median", "screen"), ("auto", "auto")):
        for model in ({}, {"data": "synthetic:classes=2"}, {"data": "synthetic:classes=2", "task": "mlp"}):
            try:
                plan = dmtl.plan(dmtl.load(merge_options(settings | model | {"screen": screen})))
            except dmtl.DmtlError:
                continue
            if not plan.weakness:
                return defence
            break
    return "none"


def judge_fidelity(page: Page) -> str:
    """Return how near a method is to its paper, by what its description says."""
    if parent := re.search(r"Update: as in '([\w-]+)'", page.doc):
        return judge_fidelity(read_page("algorithm", parent[1]))
    if re.search(r"is\s+a\s+reconstruction", page.doc):
        return "reconstructed"
    return "adapted" if re.search(r"Differences\s+from\s+the\s+papers?:\s+(?!none)", page.doc) else "exact"


def list_rows() -> Iterator[tuple[str, str, str, str]]:
    """Yield the cells of each method that has a paper."""
    for method in (*list_component_names("algorithm"), *FORMS):
        page = read_page("algorithm", method.partition(":")[0])
        if "\nOurs." not in page.doc and (paper := cite(page, FORMS.get(method, ""))):
            runnable = method if method in FORMS else format_spec({"name": method, **page.component.example})
            variant = "; variant if screened" * is_screened_variant(
                {"name": method.partition(":")[0], "screened": True}
            )
            yield paper, f"`{method}`", judge_defence(runnable), judge_fidelity(page) + variant


def write_other_names() -> str:
    """Return the section with the table of aliases."""
    rows = []
    for alias in ALIASES:
        kind = "loss" if alias.kind == "task" else alias.kind
        screen = f" with `{alias.screen}`" if alias.screen else ""
        rows.append(f"|{', '.join(alias.names.split())}|{kind}|`{alias.component}`{screen}|")
    absent = ", ".join(name for alias in MISSING_COMPONENTS for name in alias.names.split())
    return OTHER_NAMES.format(rows="\n".join(rows), absent=fill(absent, 119))


def write_page() -> str:
    """Return the text of the page."""
    rows = sorted(list_rows(), key=lambda row: (row[0].lstrip("["), row[1]))
    return INTRODUCTION + "".join(f"|{'|'.join(row)}|\n" for row in rows) + write_other_names()


if __name__ == "__main__":
    (HERE.parent / "papers.md").write_text(write_page(), "utf-8")
