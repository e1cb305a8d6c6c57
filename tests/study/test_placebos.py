"""Placebos: on each axis of a study, a value that changes nothing gives the same cell."""

from __future__ import annotations

import json
import shlex

import pytest

from dmtl.cli.main import cli

STUDY = "study --data synthetic:rows=20,features=4 --ranks 6 --topology complete --rounds 12 --seeds 2 --jobs 1 -q"
DEAF = "--algorithm laplacian:strength=0"
"""A method with two solvers that uses no message, so that nothing done to messages can matter to it."""
PLACEBOS = {
    "screen": "--algorithm laplacian:strength=1 --over screen=average,trimmed-mean:b=0",
    "screen in a pair": "--over algorithm=laplacian:strength=1,laplacian:strength=1/trimmed-mean:b=0",
    "screen of one model": "--algorithm diffusion --over screen=average,trimmed-mean:b=0",
    "screen of a deaf method": f"{DEAF} --over screen=average,median",
    "byzantine": f"{DEAF} --attack gaussian --over byzantine=0,1,2",
    "byzantine hubs": f"{DEAF} --attack gaussian --over byzantine=0,1@hubs,2@hubs",
    "byzantine alone": "--algorithm local --attack gaussian --over byzantine=0,2",
    "attack": f"{DEAF} --byzantine 2 --over attack=none,sign-flip,silent",
    "honest attack": "--algorithm laplacian:strength=1 --byzantine 2 --over attack=none,sleeper:t0=1000",
    "poison": f"{DEAF} --standardise own --byzantine 2 --over poison=none,label-flip",
    "link": f"{DEAF} --over link=none,drop=0.3",
    "link that loses nothing": "--algorithm laplacian:strength=1 --over link=none,drop=1e-12",
    "link of a penalty": "--algorithm trace-norm --over link=none,drop=1e-12",
    "split": "--algorithm laplacian:strength=1 --over split=none,0-2|3-5@100-200",
    "compress": f"{DEAF} --over compress=none,bfloat16",
    "time-varying": f"{DEAF} --over time-varying=none,matching",
    "topology": f"{DEAF} --over topology=ring,complete",
    "weights": "--algorithm laplacian:strength=1 --over weights=metropolis,uniform",
    "transport": f"{DEAF} --over transport=simulated,simulated-async",
    "loss": "--algorithm laplacian:strength=1 --over loss=least-squares,least-squares:batch=1000",
    "eval-every": "--algorithm laplacian:strength=1 --over eval-every=1,12",
}


def list_means(options: str, folder, capsys) -> list[float]:
    assert not cli.main([*shlex.split(f"{STUDY} {options}"), "--out", str(folder)], standalone_mode=False)
    capsys.readouterr()
    assert not cli.main(["report", str(folder), "--json"], standalone_mode=False)
    cells = json.loads(capsys.readouterr().out)["cells"]
    return [cell["mean"] for cell in cells if "alone" not in cell.values()]


@pytest.mark.parametrize("axis", PLACEBOS)
def test_placebo_gives_the_same_cell(axis, tmp_path, capsys):
    first, *others = list_means(PLACEBOS[axis], tmp_path, capsys)
    assert others
    assert others == pytest.approx([first] * len(others), rel=1e-7)


def test_the_solvers_differ_enough_for_a_placebo_to_notice(tmp_path, capsys):
    options = "--algorithm laplacian:solver=fast --over screen=average,trimmed-mean:b=0"
    fast, slow = list_means(options, tmp_path, capsys)
    assert fast != pytest.approx(slow, rel=1e-3)
