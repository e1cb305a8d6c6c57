"""The example of each published method's manual page beats learning alone, and most beat one model for all."""

import re
import shlex

import pytest

from dmtl.cli._examples import METHOD_EXAMPLES
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from tests.support import commands

NUMBER = r"(\d+(?:\.\d+)?)"
ONE_MODEL = ("mgda", "mgda-ub", "uncertainty-weighted")
STREAMED = ("dmtc", "drom", "resilient-mtl")


def read_example(name):
    page = commands.dmtl("show", name, "--kind", "algorithm").stdout
    return shlex.split(page.partition("  example  dmtl ")[2].partition("\n\n")[0].replace("\\\n", ""))


def test_an_example_can_be_pasted_from_a_narrow_terminal(monkeypatch):
    monkeypatch.setenv("COLUMNS", "60")
    page = commands.dmtl("show", "hierarchical").stdout
    *continued, last = page[page.index("  example") :].partition("\n\n")[0].splitlines()
    assert continued
    assert all(line.endswith(" \\") and len(line) <= 60 for line in continued)
    assert not last.endswith("\\")
    assert read_example("hierarchical") == ["run", *shlex.split(METHOD_EXAMPLES["hierarchical"])]


@pytest.mark.release
@pytest.mark.parametrize("seed", ["0", "1", "2"])
@pytest.mark.parametrize("name", METHOD_EXAMPLES)
def test_the_example_beats_learning_alone(name, seed, tmp_path):
    def run(folder, *words):
        done = commands.dmtl(*words, "--seed", seed, "--out", str(tmp_path / folder))
        output = done.stdout + done.stderr
        assert done.code == 0, output
        return float(re.search(rf"mean test \w+ of [^:]*: {NUMBER}", output)[1]), output

    words = read_example(name)
    assert words[-1].partition(":")[0] == name
    error, output = run("method", *words)
    assert not re.search("warning|worse", output), output
    if printed := re.search(rf"learning alone: {NUMBER}", output):
        alone = float(printed[1])
    else:
        alone, _ = run("alone", *words[:-1], "resilient-mtl:rule=none" if name == "resilient-mtl" else "local")
    assert error < 0.95 * alone
    if name not in (*ONE_MODEL, *STREAMED):
        honest_words = words[: words.index("--byzantine" if "--byzantine" in words else "--algorithm")]
        assert error < run("common", *honest_words, "--algorithm", "diffusion")[0]


def test_no_example_needs_the_simulator():
    assert not [name for name, options in METHOD_EXAMPLES.items() if "simulated" in options]


@pytest.mark.parametrize("name", ["pdmm", "dadmm", "mocha"])
def test_an_undefended_primal_dual_run_advises_the_automatic_screen(name):
    warnings = plan(parse_config({"algorithm": name, "byzantine": 1}), ranks=4).warnings
    assert "--screen auto" in " ".join(warnings)
    assert "cap=" not in " ".join(warnings)
