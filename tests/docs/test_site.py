"""The documentation: links, the site and its formulas, and the figures that the explanations quote."""

import importlib.util
import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import numpy as np
import pytest

from dmtl.settings.registry import find_component, list_component_kinds, list_component_names

ROOT = Path(__file__).parents[2]
SITE = ROOT / "docs/site"
PAGES = [*ROOT.glob("*.md"), *(ROOT / "benchmarks").rglob("*.md"), *(ROOT / "docs").rglob("*.md")]


@pytest.fixture
def script(monkeypatch):
    """Import a script that is not in the package."""

    def load(path):
        monkeypatch.syspath_prepend(SITE)
        spec = importlib.util.spec_from_file_location(Path(path).stem, ROOT / path)
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        return module

    return load


def prose(page):
    """The text of a page without its blocks of code."""
    return re.sub(r"^ *```.*?^ *```", "", page.read_text("utf-8"), flags=re.DOTALL | re.MULTILINE)


def anchors(page):
    """The places on a page to which a link can lead, named as the forges name them."""
    titles = re.findall(r"^#+ (.+)$", prose(page), re.MULTILINE)
    plain = [re.sub(r"\[(.*?)\]\(.*?\)", r"\1", title) for title in titles]
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in plain}


def test_every_link_leads_to_a_file_and_to_a_heading_in_it():
    broken = []
    for page in PAGES:
        for target in re.findall(r"\]\((?![a-z]+:)([^)\s]+)\)", re.sub(r"`[^`\n]+`", "", prose(page))):
            path, _, anchor = target.partition("#")
            there = (page.parent / path).resolve() if path else page
            if not there.exists() or (anchor and anchor not in anchors(there)):
                broken.append(f"{page.relative_to(ROOT)}: {target}")
    assert broken == []


@pytest.mark.parametrize(
    ("plain", "typeset"),
    [
        (
            "x_k+ = x_k - mu g",
            "<i>x</i><sub><i>k</i></sub><sup>+</sup> = <i>x</i><sub><i>k</i></sub> − <i>μ</i> <i>g</i>",
        ),
        ("sum_{edges kl} |W|_*^2", "∑<sub>edges <i>k</i><i>l</i></sub> |<i>W</i>|<sub>*</sub><sup>2</sup>"),
        ("<= (W W')^(1/2)", "≤ (<i>W</i> <i>W</i>′)<sup>1/2</sup>"),
        ("5e-2 Omega^-1", "5·10<sup>−2</sup> Ω<sup>−1</sup>"),
    ],
)
def test_formulas_of_docstrings_are_typeset(script, plain, typeset):
    assert script("docs/site/notation.py").html(plain) == typeset


def test_words_names_and_code_in_a_docstring_are_told_from_formulas(script):
    notation = script("docs/site/notation.py")
    text = "A step of 'nids' with ``rho`` or form=lifted: a mu-strongly convex f_k, a = 1 / L; the rank's T x T matrix"
    assert notation.inline(text, {"nids": "algorithm-nids"}.get) == (
        "A step of :ref:`nids <algorithm-nids>` with :code:`rho` or :code:`form=lifted`\\ : a "
        ":formula:`mu`\\ -strongly convex :formula:`f_k,` :formula:`a` = 1 / :formula:`L;` "
        "the rank's :formula:`T` × :formula:`T` matrix"
    )
    blocks = notation.blocks("Problem: min f.\nUpdate: x+ = x.\n\nSchmidt and Rossi, ICML 2020.")
    assert [(label, notation.is_reference(text)) for label, text in blocks] == [
        ("Problem:", False),
        ("Update:", False),
        ("", True),
    ]


@pytest.mark.parametrize("kind", [kind for kind in list_component_kinds() if kind != "weights"])
def test_the_python_lines_on_the_page_of_each_component_create_that_component(script, kind):
    reference = script("docs/site/reference.py")
    for name in list_component_names(kind):
        block = reference._in_python(reference.read_page(kind, name))
        *imports, call = textwrap.dedent(block.partition("\n\n")[2]).strip().splitlines()
        scope = {}
        exec("\n".join(imports), scope)
        assert type(eval(call, scope)) is find_component(kind, name), block


@pytest.mark.slow
def test_the_site_builds_without_a_warning_and_loads_nothing_from_a_network(tmp_path):
    pytest.importorskip("furo", reason="Sphinx is not installed: pip install 'dmtl[docs]'")
    pytest.importorskip("myst_parser")
    built = subprocess.run(
        [sys.executable, SITE / "build.py", tmp_path / "site"],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
    )
    assert (built.returncode, built.stderr) == (0, "")
    site = tmp_path / "site"
    reference = "".join(page.read_text("utf-8") for page in (site / "reference").rglob("*.html"))
    for kind in list_component_kinds():
        for name in list_component_names(kind):
            assert f'id="{kind}-{name}"' in reference, f"{kind} {name} has no page"
    for member in ("simulate", "Algorithm.step", "Algorithm.needs", "Screen.capacity", "core.task.Proximable.prox"):
        assert f'id="dmtl.{member}"' in reference, f"{member} is not in the reference"
    for page in site.rglob("*.html"):
        assert not re.search(r"<(?:script|img|link)[^>]*(?:src|href)=\"(?:https?:)?//", page.read_text("utf-8")), page


def test_figures_are_drawn_by_scripts(script):
    drawn = {f"how-{name}.svg" for name in script("benchmarks/figures/how_it_works.py").FIGURES}
    sources = "".join(path.read_text("utf-8") for path in (ROOT / "benchmarks").rglob("*.py"))
    for image in (ROOT / "docs/images").iterdir():
        assert image.name in drawn or image.name in sources, image


def test_every_page_that_the_package_names_exists():
    sources = "".join(path.read_text("utf-8") for path in (ROOT / "dmtl").rglob("*.py"))
    named = set(re.findall(r"\b(?:docs|benchmarks)/[\w/-]+\.(?:md|py)", sources))
    assert named
    assert [name for name in named if not (ROOT / name).exists()] == []


def test_the_explanations_quote_exact_computations(script):
    text = " ".join((ROOT / "docs/how-it-works.md").read_text("utf-8").split())
    figures = script("benchmarks/figures/how_it_works.py")
    rounds = {name: int(np.argmax(errors < 0.1)) for name, (_, errors) in figures.mixing().items()}
    assert f"left after {rounds['ring']} rounds on the ring, and {rounds['torus']} on the torus" in text
    found = figures.neighbours()
    away = {name: np.linalg.norm(answer - found.truth) for name, answer in found.answers.items()}
    assert f"{away['median']:.1f} away from the right model" in text
    assert f"twelve rows, is {np.linalg.norm(found.models[0] - found.truth):.1f} away" in text
    useful = found.losses[found.kinds == "same task"]
    assert useful.max() < found.losses[found.kinds != "same task"].min()
    equal, related, unrelated = figures.coupling().values()
    assert f"one model has {equal[-1]:.0%} of".replace("%", " %") in text
    assert f"{related.min():.0%} of the error, and {related[-1]:.0%} with one model".replace("%", " %") in text
    assert f"one model has {unrelated[-1]:.1f} times the error, and nothing helps" in text
    assert unrelated.min() > 0.99
    exact = {name: len(errors) - 1 for name, (_, errors) in figures.sums().items()}
    assert f"takes {exact['ring']} rounds on the ring, and {exact['torus']} on the torus" in text
    (even, slow), (free, ahead) = figures.waiting(factors=(1, 10))
    assert f"| all are equally fast | {even:.0f} | {free:.0f} |" in text
    assert f"| one is ten times slower | {slow:.0f} | {ahead:.0f} |" in text
    assert even < free


def test_the_two_lines_that_explain_a_round_lead_to_the_mean_of_all_minimisers(script):
    (code,) = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs/how-it-works.md").read_text("utf-8"), re.S | re.M)
    goals = np.random.default_rng(0).normal(size=(16, 3))
    matrix = np.asarray(script("benchmarks/harness.py").topology("ring", 16).matrix)
    scope = {"rounds": 5000, "W": matrix, "step": 1e-3, "gradients": lambda x: x - goals, "x": np.zeros((16, 3))}
    exec(code, scope)
    np.testing.assert_allclose(scope["x"], np.tile(goals.mean(0), (16, 1)), atol=0.05)
