"""The tutorials: who follows them gets what they show. The Chinese pages have the same commands as the English ones."""

from __future__ import annotations

import re
import shlex

import numpy as np
import pytest

from tests.support.commands import dmtl
from tests.support.pages import CHINESE, MNIST_TUTORIAL, ROOT, TUTORIALS, blocks, differences, follow, pictures

LONG = ("pytorch-loop", "language-model")
"""tutorials that take a minute or more"""


def marks(path):
    return [pytest.mark.mpi] * ("\nmpirun " in path.read_text("utf-8")) + [pytest.mark.slow] * (path.stem in LONG)


@pytest.mark.parametrize("path", [pytest.param(path, id=path.stem, marks=marks(path)) for path in TUTORIALS])
def test_a_tutorial_prints_and_draws_what_it_shows(path, tmp_path):
    page = path.read_text("utf-8")
    if "import torch" in page:
        pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    if "import transformers" in page:
        pytest.importorskip("peft", reason="PEFT is not installed: pip install 'dmtl[transformers]'")
    for block, printed in follow(page, tmp_path):
        found = differences(block.text, printed)
        assert not found, f"write the new output into the page: python -m tests.support.pages {path.relative_to(ROOT)}"
    assert all((path.parent / link).exists() for link in pictures(page, tmp_path))


@pytest.mark.study_figure
def test_the_commands_of_the_mnist_tutorial_run_on_made_up_images(tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    monkeypatch.chdir(tmp_path)
    images = np.random.default_rng(0).integers(256, size=(300, 28, 28), dtype=np.uint8)
    labels = np.arange(300) % 10
    np.savez("mnist.npz", x_train=images[:280], y_train=labels[:280], x_test=images[280:], y_test=labels[280:])
    script = "".join(block.text for block in blocks(MNIST_TUTORIAL.read_text("utf-8")) if block.kind == "sh")
    commands = re.findall(r"(?m)^(?:mpirun .*?)?dmtl (.*)", script.replace("\\\n", ""))
    assert [command.split()[0] for command in commands] == ["run", "study", "report"]
    for command in commands:
        done = dmtl(*shlex.split(re.sub(r"--rounds \d+", "--rounds 1", command).replace("--seeds", "--jobs 1 --seeds")))
        assert done.code == 0, done.stderr
        assert "common test set" in " ".join((done.stdout + done.stderr).split())


def quoted(page: str) -> set[str]:
    """The numbers with a decimal point that the text of a page names outside its blocks."""
    for block in reversed(blocks(page)):
        page = page[: block.place[0]] + page[block.place[1] :]
    return set(re.findall(r"\d+\.\d+", page))


@pytest.mark.parametrize("path", [*TUTORIALS, MNIST_TUTORIAL], ids=lambda path: path.stem)
def test_the_text_of_a_tutorial_quotes_numbers_that_its_blocks_have(path):
    page = re.sub(r"Python 3\.\d+", "Python", path.read_text("utf-8"))
    assert quoted(page) <= {number for block in blocks(page) for number in re.findall(r"\d+\.\d+", block.text)}


@pytest.mark.parametrize("path", CHINESE, ids=lambda path: path.stem)
def test_a_chinese_page_has_the_code_and_the_numbers_of_the_english_one(path):
    ours, theirs = (page.read_text("utf-8") for page in (CHINESE[path], path))
    assert [(block.kind, block.text) for block in blocks(ours)] == [
        (block.kind, block.text) for block in blocks(theirs)
    ]
    assert quoted(ours) == quoted(theirs)


@pytest.mark.parametrize(
    ("shown", "printed", "same"),
    [
        ("error 0.412, 3 ranks", "error  0.413, 3 ranks", True),
        ("error 0.412, 3 ranks", "error 0.432, 3 ranks", False),
        ("error 0.412, 3 ranks", "error 0.412, 4 ranks", False),
        ("after 1797 rounds, 12 s", "after 1796 rounds, 31 s", True),
        ("run error s\na 0.5 0.1\n\n1 2", "run error s\na 0.5 7\n\n1 2", True),
        ("run error s\na 0.5 0.1\n\n1 2", "run error s\na 0.5 7\n\n1 3", False),
        ("one line", "one line\nand another", False),
    ],
)
def test_only_rounding_errors_and_times_may_differ(shown, printed, same):
    assert (not differences(shown, printed)) == same
