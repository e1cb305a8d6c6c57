"""The examples of the documentation and of help texts run, and none loses to learning alone.

Tutorials are followed to the letter in ``test_tutorials``, and whole examples run in ``test_examples``. Here the files
and functions that a block only names are made up, and commands for mpirun are simulated, which gives the same models.
"""

from __future__ import annotations

import re
import shlex
from functools import partial

import networkx as nx
import numpy as np
import pandas as pd
import pytest

import dmtl as package
from dmtl.cli._commands.runs import run
from dmtl.cli._commands.studies import study
from dmtl.cli.main import cli
from dmtl.data import Dataset
from dmtl.tasks import LeastSquares
from tests.support.commands import dmtl
from tests.support.pages import ROOT, TUTORIALS, blocks

TEXTS = {
    path.relative_to(ROOT).as_posix(): path.read_text("utf-8")
    for path in (ROOT / "README.md", ROOT / "topologies/README.md", *ROOT.glob("docs/*.md"))
    if path not in TUTORIALS
}
ELSEWHERE = {
    "--transport async": "tests/mpi/test_async_run.py",
    "-- python train.py": "a script of the user: tests/cli/test_batch.py",
    "--script 'train.py": "a script of the user: tests/study/test_scripts.py",
    "dmtl doctor --ranks 2": "the launcher and the library: tests/mpi/test_doctor.py",
    "--plot scaling": "runs on several processes: tests/study/test_scaling.py",
    "dmtl rejoin": "a rank that joins a running network: tests/mpi/test_return.py",
    "dmtl launch": "ranks connected by TCP: tests/mpi/test_hosts.py",
    "file:/local/": "a file on each host: tests/mpi/test_own_rows.py",
    "dmtl leaderboard own.py": "tests/study",
    "dmtl fetch": "a download: tests/data/test_published.py",
    "--data school": "a file in the cache: tests/data/test_published.py",
    "--out attacks": "the README's figure: tests/docs/test_examples.py",
    "dmtl report attacks": "the same",
    "--out graphs": "the same",
    "dmtl report graphs": "the same",
    "dmtl run --data watch --byzantine 2 --ranks 10": "the README's first run: tests/docs/test_examples.py",
    "screen=mine.py:clip,auto": "the README's screen: tests/docs/test_examples.py",
    "examples/": "tests/docs/test_examples.py",
}
"""part of a command -> why it is not run here, or where it is"""
SHORT = {
    "run": ["--trust-code", "--overwrite"],
    "study": ["--seeds", "1", "--jobs", "1"],
}
"""command -> options that it gets here"""
FEW_ROUNDS = ["--rounds", "3"]


def lines(text: str) -> list[str]:
    """The commands of a block without comments, without programs behind a pipe, and without mpirun."""
    found = []
    for line in re.sub(r"\\\n\s*", "", text).splitlines():
        if match := re.match(r'(?:mpirun (?:--oversubscribe )?-n (\d+) )?(dmtl (?:"[^"]*"|[^#|])*|python -c .*)', line):
            found.append(match[2].strip() + (f" --ranks {match[1]}" if match[1] and "--ranks" not in line else ""))
    return found


PAGES = {page: [line for block in blocks(text) for line in lines(block.text)] for page, text in TEXTS.items()}
HELP_TEXTS = {
    "dmtl --help": cli.help,
    "dmtl run --help": run.help,
    "dmtl study --help": study.help,
    "run_mpi.sh --help": (ROOT / "run_mpi.sh").read_text("utf-8").replace("./run_mpi.sh -n ", "./run_mpi.sh --ranks "),
}
for title, help_text in HELP_TEXTS.items():
    examples = re.sub(r"(?m)^ +", "", re.sub(r"\./run_mpi.sh (?=--(?!setup))", "dmtl run ", help_text))
    PAGES[title] = [line for line in lines(examples) if "COLUMN" not in line]
    assert PAGES[title]


def block(page: str, part: str) -> str:
    """The block of a page that has this part."""
    (found,) = (block.text for block in blocks(TEXTS[page]) if part in block.text)
    return found


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """A folder with the files that the pages name."""
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    for name, targets in (("patients.csv", ["dose", "y"]), ("clinics.csv", ["dose"]), ("new.csv", ["dose", "y"])):
        rows = [["clinic", "age", "weight", *targets]]
        for row in range(120):
            age, weight = rng.normal(size=2)
            rows.append([f"clinic {row % 8}", age, weight, *[age - weight + rng.normal() for _ in targets]])
        (tmp_path / name).write_text("\n".join(",".join(map(str, row)) for row in rows))
    (tmp_path / "experiment.toml").write_text('data = "synthetic:rows=20"\nranks = 8\nalgorithm = "auto"\n')
    (tmp_path / "dmtl.sif").touch()
    (tmp_path / "topologies").symlink_to(ROOT / "topologies")
    (tmp_path / "clinics.edges").write_text(block("docs/graphs.md", "north south"))
    (tmp_path / "own.py").write_text(block("docs/python.md", "class Halfway"))
    (tmp_path / "mine.py").write_text(block("docs/screens.md", "def trim"))
    (tmp_path / "compare.toml").write_text(block("docs/experiments.md", "[over]"))
    return tmp_path


@pytest.mark.parametrize("page", [page for page, commands in PAGES.items() if commands])
@pytest.mark.study_figure
def test_the_commands_of_a_page_run(page, folder):
    for command in PAGES[page]:
        if any(part in command for part in ELSEWHERE):
            continue
        program, name, *arguments = shlex.split(command)
        if program == "python":  # a line that makes a file
            exec(arguments[0], {})
            continue
        done = dmtl(name, *arguments, *SHORT.get(name, []), *FEW_ROUNDS * ("mlp" in arguments))
        assert done.code == 0, f"{command}\n{done.stderr}"
        printed = " ".join(done.stderr.split())
        assert "learning alone is better" not in printed, command
        if name == "run" and not {"mlp", "local:best=true", "--resume"} & {*arguments}:
            errors = re.search(r"mean test [^:]*: (\d+\.\d+).*?learning alone: (\d+\.\d+)", printed)
            assert float(errors[1]) < float(errors[2]), command


@pytest.mark.study_figure
def test_files_of_settings_are_read(folder):
    (folder / "settings.toml").write_text(block("docs/details.md", "[[byzantine]]"))
    assert dmtl("run", "--config", "settings.toml", *SHORT["run"], *FEW_ROUNDS).code == 0
    assert dmtl("study", "compare.toml", *SHORT["study"], *FEW_ROUNDS).code == 0


def test_commands_that_are_not_run_here_exist():
    commands = " ".join(command for found in PAGES.values() for command in found)
    assert [part for part in ELSEWHERE if part not in commands] == []


def test_the_scripts_behind_figures_exist_and_have_the_options_that_pages_name():
    """They are too long to run here, and some need data of the user."""
    sources = {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in ROOT.glob("benchmarks/**/*.py")}
    commands = [
        command.split("#")[0].split()
        for page in ROOT.glob("benchmarks/*.md")
        for found in blocks(page.read_text("utf-8"))
        for command in re.findall(r"^\S*python (benchmarks/.*)$", found.text.replace("\\\n", ""), re.MULTILINE)
    ]
    assert {script for script, *_ in commands} >= {"benchmarks/speed/round_cost.py", "benchmarks/speed/costs.py"}
    for script, *arguments in commands:
        options = re.findall(r'add_argument\(\s*"(--[\w-]+)"', sources[script] + sources["benchmarks/harness.py"])
        assert [name for name in arguments if name.startswith("--") and name not in options] == [], script


def test_the_estimator_of_the_python_page_finds_the_law_of_its_rows():
    rng = np.random.default_rng(0)
    rows = pd.DataFrame({"site": np.tile(["north", "south", "west"], 40), "dose": rng.uniform(0, 10, 120)})
    expected = rows["site"].map({"north": 5, "south": 10, "west": 20}) + 2 * rows["dose"]
    scope = {"dmtl": package, "X": rows, "y": expected + rng.normal(size=120)}
    exec(block("docs/python.md", "MultiTaskRegressor("), scope)
    np.testing.assert_allclose(scope["predicted"], expected[:5], atol=1.0)  # the noise


def test_the_graph_of_the_graphs_page_places_each_clinic_on_its_node():
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"clinic": np.tile(["west", "north", "south", "east"], 20), "age": rng.normal(size=80)})
    table["dose"] = 2 * table["age"] + rng.normal(size=80)
    scope = {"dmtl": package, "table": table}
    exec(block("docs/graphs.md", "nx.Graph("), scope)
    assert scope["model"].tasks == ("east", "north", "south", "west")
    with pytest.raises(package.ConfigError, match="only the graph has 'west'"):
        exec(block("docs/graphs.md", "nx.Graph("), scope | {"table": table.replace("west", "lake")})


def test_the_simulation_of_the_python_page_finds_the_law_of_its_rows():
    law = [1.0, -2.0, 3.0]
    tasks = []
    for rank in range(8):
        rng = np.random.default_rng(rank)
        x = rng.normal(size=(40, 3))
        y = x @ law + rng.normal(size=40)
        tasks.append(LeastSquares().build(Dataset(x[:20], y[:20], x[:0], y[:0], x[20:], y[20:])))
    scope = {"dmtl": package, "graph": nx.circulant_graph(8, [1, 2]), "tasks": tasks}
    exec(block("docs/python.md", "dmtl.simulate(graph, tasks"), scope)
    np.testing.assert_allclose(scope["result"].models[0][:3], law, atol=0.4)
    exec(block("docs/python.md", "dmtl.simulate(tasks=arrays"), scope)
    np.testing.assert_allclose(scope["predictions"], [2 + 5], atol=0.05)


@pytest.mark.parametrize("page", [page for page, text in TEXTS.items() if re.search(r"(with|=) dmtl\.join\(", text)])
def test_the_parts_of_a_training_loop_run_on_eight_ranks(page, tmp_path, monkeypatch):
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    monkeypatch.chdir(tmp_path)
    codes = [block.text for block in blocks(TEXTS[page]) if block.kind == "python" and "dmtl.join(" in block.text]
    assert codes

    def rank(code):
        def train(model, optimizer, loader):
            for x in loader:
                optimizer.zero_grad()
                model(x).square().mean().backward()
                optimizer.step()

        model = torch.nn.Linear(3, 1)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
        scope = {"dmtl": package, "torch": torch, "train": train, "loader": [torch.randn(4, 3)]}
        exec(code, scope | {"model": model, "optimizer": optimizer, "sensor": [(np.ones(15), 1.0)]})
        return [parameter.detach().numpy().copy() for parameter in model.parameters()]

    for code in codes:
        synchronous_code = code.replace('transport="async"', 'transport="sync"')  # spawn has no other transport.
        found = package.spawn(partial(rank, synchronous_code), ranks=8)
        assert all(np.isfinite(parameter).all() for model in found for parameter in model)
