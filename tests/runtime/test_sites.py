"""Sites with folders and tables of their own: behind a firewall, cut off, returning, and with a full disk."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import sleep

import numpy as np
import pytest

from dmtl.core.channel import Channel
from dmtl.core.node import Node
from dmtl.results.storage.sites import find_gaps, list_site_warnings
from dmtl.runtime.links.contacts import AddressBook
from dmtl.runtime.simulated import run_nodes
from tests.mpi import hosts
from tests.mpi.hosts import ADDRESSES, across
from tests.mpi.jobs import DATA, ENDLESS, events, plan_of
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.mpi

SITES = tuple(ADDRESSES)
DMTL = (sys.executable, "-m", "dmtl")
ENTER = (sys.executable, hosts.__file__, "enter")
HERE = "sh -c 'exec sh -c \"$1\"'"
"""an agent that runs every host on this machine"""
TABLE = ("--data", "file:rows.csv,task=clinic,target=dose")
RUN = ("--algorithm", "laplacian:strength=1", "--topology", "complete", "--out", "run")
SLOWLY = ("--rounds", str(ENDLESS), "--pace", "0.02", "--eval-every", "5")


@pytest.fixture
def sites(tmp_path, monkeypatch) -> list[Path]:
    """The run folder of each site, next to its own table."""
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    for site in SITES:
        rows = "".join(f"{site},{age:.3f},{age + noise:.3f}\n" for age, noise in rng.normal(size=(40, 2)))
        (tmp_path / site).mkdir()
        (tmp_path / site / "rows.csv").write_text(f"clinic,age,dose\n{rows}")
    return [tmp_path / site / "run" for site in SITES]


@pytest.fixture
def rules(tmp_path, monkeypatch) -> Path:
    """The folder with the rules of a network of hosts; see ``hosts``."""
    if subprocess.run(["sh", "-c", shlex.join([*across(), "true"])], capture_output=True, timeout=TIMEOUT).returncode:
        pytest.skip("hosts cannot be made here")
    monkeypatch.setenv("RULES", str(tmp_path / "rules"))
    (tmp_path / "rules").mkdir()
    return tmp_path / "rules"


def launch(agent: str, *arguments: str, options: tuple[str, ...] = ()) -> list[str]:
    folders = [f"--workdir={site}={Path.cwd() / site}" for site in SITES]
    return [*DMTL, "launch", "--hosts", ",".join(SITES), "--agent", agent, *folders, *options, "--", *arguments]


def run(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)


@contextmanager
def running(*command: str) -> Iterator[Callable[[Callable[[], object]], None]]:
    """Start a job that ends with the block, and yield a function that waits for a condition while it runs."""
    with open("printed", "w") as printed:
        job = subprocess.Popen(command, stderr=printed)

    def wait_until(condition: Callable[[], object]) -> None:
        for _ in range(20 * TIMEOUT):
            if condition():
                return
            assert job.poll() is None, Path("printed").read_text()
            sleep(0.05)
        pytest.fail(f"the job is stuck: {Path('printed').read_text()}")

    try:
        yield wait_until
    finally:
        job.terminate()
        job.wait(TIMEOUT)


def last_round(folder: Path, rank: int) -> int:
    return max((event["round"] for event in events(folder, rank) if event["event"] == "round"), default=-1)


def lost_neighbours(folder: Path, rank: int) -> set[int]:
    """The neighbours to which a rank has no edge in the round that it has reached."""
    return {gap.neighbour for gap in find_gaps(events(folder, rank), last_round(folder, rank)) if gap.end is None}


def test_edges_of_a_guarded_host_return_after_a_partition_with_the_losses_of_a_silent_interval(sites, rules):
    """The lowest rank takes no connection, so it has to call; and the oracle has the gaps that the ranks have noted."""
    (rules / "guarded-anna").touch()
    command = launch(shlex.join(ENTER), *DATA[3:], *RUN, *SLOWLY, "--patience", "2", options=("--port", "4711"))
    with running(*across(), *command) as wait_until:
        wait_until(lambda: last_round(sites[0], 0) >= 10)
        (rules / "cut-anna").touch()
        wait_until(lambda: lost_neighbours(sites[0], 0) == {1, 2})
        wait_until(lambda: all(0 in lost_neighbours(sites[rank], rank) for rank in (1, 2)))
        (rules / "cut-anna").unlink()
        wait_until(lambda: not any(lost_neighbours(folder, rank) for rank, folder in enumerate(sites)))
        end = 20 + max(last_round(folder, rank) for rank, folder in enumerate(sites))
        wait_until(lambda: all(last_round(folder, rank) >= end for rank, folder in enumerate(sites)))
    gaps = [find_gaps(events(folder, rank)) for rank, folder in enumerate(sites)]

    def age(round: int, source: int, target: int) -> int:
        return -any(gap.neighbour == source and gap.first <= round < (gap.end or ENDLESS) for gap in gaps[target])

    def with_gaps(node: Node) -> Node:
        channel = Channel(node.view, node.message_shape, node.dtype, age=age)
        return Node(node.view, node.task, node.algorithm, node.screen, node.attack, channel, node.dtype)

    plan = plan_of(sites[0])
    nodes = [with_gaps(plan.node(rank)) for rank in range(3)]
    for rank, state in enumerate(run_nodes(nodes, end)):
        losses = {event["round"]: event["loss"] for event in events(sites[rank], rank) if "loss" in event}
        assert losses[end] == nodes[rank].task.loss(state.x)
    assert "was cut off from all its neighbours in rounds" in list_site_warnings(sites[0])[0]
    books = [AddressBook.read(folder, rank, range(3)) for rank, folder in enumerate(sites)]
    assert [book.own.port for book in books] == [4711] * 3
    for private in (*sites[0].glob(".*.contacts"), *sites[0].glob(".answers")):
        assert private.stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
def test_a_site_that_stays_cut_off_is_named_with_exit_code_4(sites, rules):
    (rules / "fragile-carl").touch()
    done = run(*across(), *launch(shlex.join(ENTER), *TABLE, *RUN, "--rounds", "300", "--patience", "5"))
    sentence = "rank 2 ('carl') was cut off from all its neighbours from round"
    assert (done.returncode, sentence in done.stderr) == (4, True), done.stderr
    assert sentence in list_site_warnings(sites[2])[0]
    assert lost_neighbours(sites[0], 0) >= {2}
    assert "was cut off from" in list_site_warnings(sites[0])[-1]


@pytest.mark.slow
@pytest.mark.parametrize("guarded", [("carl",), ("anna", "bert")], ids=["it is guarded", "its neighbours are"])
def test_a_rank_returns_with_its_own_folder_in_the_open_direction(sites, rules, guarded):
    """With guarded neighbours the graph is a star around it, as these cannot reach each other."""
    for site in guarded:
        (rules / f"guarded-{site}").touch()
    Path("star.txt").write_text("0 2\n1 2\n")
    graph = ("--topology", f"file:{Path.cwd() / 'star.txt'}")
    command = shlex.join(launch(shlex.join(ENTER), *TABLE, *RUN, *SLOWLY, *graph))
    back = shlex.join([*ENTER, "carl", f"cd carl && {shlex.join([*DMTL, 'rejoin', 'run', '--rank', '2'])}"])
    os.mkfifo("go")
    with running(*across(), "sh", "-c", f"{command} & read _ < go; {back}") as wait_until:
        wait_until(lambda: last_round(sites[2], 2) >= 10)
        os.kill(events(sites[2], 2)[0]["pid"], signal.SIGKILL)
        wait_until(lambda: all(lost_neighbours(sites[rank], rank) for rank in (0, 1)))
        Path("go").write_text("\n")
        wait_until(lambda: not any(lost_neighbours(sites[rank], rank) for rank in (0, 1)))
        end = 20 + last_round(sites[0], 0)
        wait_until(lambda: last_round(sites[2], 2) >= end)
    assert "joined" in [event["event"] for event in events(sites[2], 2)]


@pytest.mark.slow
def test_a_site_with_a_full_disk_is_named_with_exit_code_5_and_a_resume_writes_its_model(sites):
    """The Python of that site has a module by which the disk fills at the final states."""
    Path("full").mkdir()
    Path("full", "sitecustomize.py").write_text(
        "import os\n"
        "def writev(file, parts, writev=os.writev):\n"
        "    if bytes(parts[0]).startswith(b'rank-0002.npz'):\n"
        "        raise OSError(28, 'No space left on device')\n"
        "    return writev(file, parts)\n"
        "os.writev = writev\n"
    )
    path = os.pathsep.join([str(Path.cwd() / "full"), *sys.path])
    Path("python").write_text(f'#!/bin/sh\nPYTHONPATH={shlex.quote(path)} exec {sys.executable} "$@"\n')
    Path("python").chmod(0o755)
    flags = (*TABLE, *RUN, "--rounds", "20", "--checkpoint-every", "10")
    done = run(*launch(HERE, *flags, options=("--python", f"carl={Path.cwd() / 'python'}")))
    sentence = "rank 2 ('carl') could not write its model."
    assert (done.returncode, sentence in done.stderr) == (5, True), done.stderr
    assert list_site_warnings(sites[2]) == [sentence]
    keys = [set(AddressBook.read(folder, rank, range(3)).keys.values()) for rank, folder in enumerate(sites)]
    assert [len(keys[rank] & keys[rank - 1]) for rank in range(3)] == [1, 1, 1]
    assert len(set.union(*keys)) == 3
    private = [path for pattern in ("*.tar", "*.jsonl", ".answers", ".*.contacts") for path in sites[0].glob(pattern)]
    assert {(path.suffix or path.name, path.stat().st_mode & 0o777) for path in private} == {
        (kind, 0o600) for kind in (".tar", ".jsonl", ".answers", ".contacts")
    }
    again = run(*launch(HERE, "--resume", "run"))
    assert (again.returncode, "finished already" in again.stderr) == (0, False), again.stderr
    assert (events(sites[2], 2)[-1]["event"], list_site_warnings(sites[2])) == ("end", [])
