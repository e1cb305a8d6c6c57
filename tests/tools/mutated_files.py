"""Is every changed file read, or refused in one sentence?

Takes small valid examples of every kind of file that dmtl reads, changes them at random, and runs a command on them, in
processes with 1 GB of memory beyond what they need at rest and 10 seconds. Prints how many commands succeeded and how
many refused the file in a sentence, with an exit code from 2 to 5; then each distinct failure and how to repeat it.

    python tests/tools/mutated_files.py --count 5000 --seed 0
    python tests/tools/mutated_files.py --one 0:1234          # print what the command prints, and keep its files
"""

from __future__ import annotations

import argparse
import contextlib
import faulthandler
import io
import json
import multiprocessing
import os
import re
import resource
import shutil
import sys
import tempfile
import time
import traceback
import warnings
from collections import Counter
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection, wait
from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from unittest.mock import patch

import h5py
import networkx as nx
import numpy as np
import pandas as pd
from scipy.io import savemat

MEMORY = 2**30
SECONDS = 10.0
ROUNDS = 3
"""rounds after which a run ends: that a changed number makes it longer is no defect"""
SMALL = ("--data", "synthetic:rows=12,features=2", "--ranks", "3", "--algorithm", "diffusion")
TABLES = ("npz", "csv", "parquet", "xlsx", "svm", "json", "h5", "mat")
GRAPHS = ("graphml", "gml", "json", "edges", "edgelist", "adj", "csv")
EXTREME = (
    *("0", "-1", "1", "2", "3000000000", "99999999999999999999", "9" * 5000, "1e400", "-1e308", "nan", "inf", "0.5"),
    *('""', '"x"', "x", "[]", "{}", "[[]]", "null", "true", "[" * 5000, "{" * 3000, '{"a":' * 3000, "a." * 2000, "#"),
    *("\\", "'", "\x00", "\n", ",", "=", "\u2028", "\udcff", '[1, "x"]', '{"name": 3}', "-0", "1_000", "0-0"),
)


class Outcome(NamedTuple):
    """How a command ended."""

    kind: str
    """fine, refused, or where it failed"""
    command: str
    printed: str


# Valid files


def make_examples(folder: Path) -> None:
    """Write an example of each kind of file."""
    online = ("--data", "synthetic:classes=2,rows=9", "--stream", "1", "--algorithm", "laplacian:step_size=0.5")
    byzantine = ("--byzantine", "1,", "--attack", "alie", "--screen", "median", "--force")
    with contextlib.chdir(folder):
        _dmtl("run", "-q", *SMALL, *byzantine, "--rounds", "4", "--checkpoint-every", "2", "--out", "run")
        _dmtl("run", "-q", *online, "--ranks", "3", "--rounds", "4", "--out", "online")
        for name in ("run", "online"):
            shutil.copy(f"{name}/config.toml", f"{name}.toml")
        Path("short.toml").write_text(
            'data = "synthetic:rows=12"\nranks = 3\nscreen = "median"\n[topology]\nname = "ring"\n'
        )
        rng = np.random.default_rng(0)
        x, y, task = rng.standard_normal((12, 2)), rng.integers(0, 2, 12), np.repeat([0, 1, 2], 4)
        np.savez("table.npz", x=x, y=y, task=task)
        np.savez_compressed("packed.npz", x=x, y=y, task=task)
        lines = ["a,b,y,task", *(f"{a:.3f},{b:.3f},{c},{d}" for (a, b), c, d in zip(x, y, task, strict=True))]
        Path("table.csv").write_text("\n".join(lines) + "\n")
        Path("sites").mkdir()
        for site in range(3):
            rows = [line.rpartition(",")[0] for line in (lines[0], *lines[1 + 4 * site : 5 + 4 * site])]
            Path(f"sites/{site}.csv").write_text("\n".join(rows) + "\n")
        _write_formats(x, y, task)
        Path("graph.csv").write_text(",a,b,c\na,0,1.5,2\nb,1.5,0,1\nc,2,1,0\n")
        graph = nx.cycle_graph(3)
        nx.set_edge_attributes(graph, 1.5, "weight")
        nx.write_graphml(graph, "graph.graphml")
        nx.write_gml(graph, "graph.gml")
        Path("graph.json").write_text(json.dumps(nx.node_link_data(graph, edges="edges")))
        Path("graph.edges").write_text("# source: an example\n0 1 1.5\n1 2 1.5\n2 0\n")
        nx.write_edgelist(graph, "graph.edgelist")
        Path("graph.adj").write_text("0 1 2\n1 2\n")
        Path("schedule.txt").write_text("0: 0-1 1-2\n1: 0-2\n2: 1-2 # end\n")
        Path("schedule.json").write_text("[[[0, 1], [1, 2]], [], [[0, 2]]]")


def _write_formats(x: np.ndarray, y: np.ndarray, task: np.ndarray) -> None:
    """Write the rows in the formats that libraries read."""
    frame, parts = pd.read_csv("table.csv"), {str(site): (x[task == site], y[task == site]) for site in range(3)}
    frame.to_parquet("table.parquet")
    frame.to_excel("table.xlsx", index=False)
    Path("table.svm").write_text("".join(f"{c} qid:{d} 1:{a} 2:{b}\n" for a, b, c, d in frame.itertuples(index=False)))
    users = {site: {"x": rows.tolist(), "y": targets.tolist()} for site, (rows, targets) in parts.items()}
    Path("table.json").write_text(json.dumps({"user_data": users}))
    cells = np.empty((2, 3), object)
    with h5py.File("table.h5", "w") as file:
        for site, (rows, targets) in parts.items():
            file[f"{site}/x"], file[f"{site}/y"] = cells[0, int(site)], cells[1, int(site)] = rows, targets
    savemat("table.mat", {"X": cells[0], "Y": cells[1]})


def _commands(random: Random) -> tuple[str, tuple[str, ...]]:
    """Return an example, and a command that reads it."""
    new = ("--out", "new", "-q")
    if random.random() < 0.5:
        name = random.choice(("run", "run", "online"))
        resume = ("run", "-q", "--resume", name)
        reading = (("report", name), ("report", "--json", name), ("watch", "--once", name))
        if random.random() < 0.003:  # figures are slow
            reading = (("report", "--html", name),)
        return name, random.choice((*reading, resume, (*resume, "--rounds", "9")))
    if random.random() < 0.4:
        name = random.choice(("run.toml", "online.toml", "short.toml"))
        return name, random.choice((("check", "--config", name), ("run", "--config", name, *new)))
    name, option = random.choice(
        [
            *((name, "--data") for name in ("packed.npz", "sites", *(f"table.{suffix}" for suffix in TABLES))),
            *((f"graph.{suffix}", "--topology") for suffix in GRAPHS),
            *((f"schedule.{suffix}", "--time-varying") for suffix in ("txt", "json")),
        ]
    )
    data = () if option == "--data" else SMALL
    return name, random.choice((("check", *data, option, f"file:{name}"), ("run", *data, option, f"file:{name}", *new)))


# Changes


def mutate(folder: Path, random: Random) -> None:
    """Change a file, or one to three files of a folder."""
    if not folder.is_dir():
        _change(folder, [folder], random)
        return
    for _ in range(random.choice((1, 1, 1, 2, 3))):
        files = sorted(path for path in folder.iterdir() if _is_small(path) and not path.name.startswith("."))
        if files:
            _change(random.choice(files), files, random)


def _is_small(path: Path) -> bool:
    """Return whether a file has not been replaced by something that is endless."""
    return path.is_file() and not path.is_symlink() and path.stat().st_size < 10**6


def _change(file: Path, files: list[Path], random: Random) -> None:
    if random.random() < 0.15:
        _replace(file, files, random)
        return
    content = file.read_bytes()
    if file.suffix == ".npz" and random.random() < 0.7:
        _rebuild(file, random)
    elif file.suffix != ".npz" and random.random() < 0.75:
        file.write_bytes(_edit(content, random))
    else:
        changed = bytearray(content)
        for _ in range(random.choice((1, 1, 2, 10))):
            if changed:
                changed[random.randrange(len(changed))] = random.randrange(256)
        cut = random.randrange(len(changed) + 1) if random.random() < 0.3 else len(changed)
        file.write_bytes(changed[:cut])


def _replace(file: Path, files: list[Path], random: Random) -> None:
    """Replace a whole file by something else."""
    other, content = random.choice(files), file.read_bytes()
    kind = random.choice(("delete", "pipe", "folder", "loop", "endless", "sparse", "empty", "exchange", "rename"))
    if kind == "rename" and re.search(r"\d", file.name):
        number = random.choice(("0000", "0001", "0007", "3000000000", "999999999", "9" * 200, "00001"))
        file.rename(file.with_name(re.sub(r"\d+", number, file.name, count=1)))
        return
    if kind == "sparse":
        os.truncate(file, 2 ** random.randrange(30, 43))
        return
    file.unlink()
    if kind == "pipe":
        os.mkfifo(file)
    elif kind == "folder":
        file.mkdir()
    elif kind == "loop":
        file.symlink_to(file.name)
    elif kind == "endless":
        file.symlink_to("/dev/zero")
    elif kind == "empty":
        file.touch()
    elif kind == "exchange" and other != file:
        file.write_bytes(other.read_bytes())
        other.write_bytes(content)


def _edit(content: bytes, random: Random) -> bytes:
    """Change values or lines of a text."""
    text = content.decode("utf-8", "surrogateescape")
    for _ in range(random.choice((1, 1, 2, 4))):
        tokens = list(re.finditer(r"\"[^\"\n]*\"|[-+.\w]+|\[[^\[\]\n]*\]", text))
        lines = text.split("\n")
        at = random.randrange(len(lines))
        if tokens and random.random() < 0.7:
            token, other = random.choice(tokens), random.choice(tokens)
            new = other[0] if random.random() < 0.3 else random.choice(EXTREME)
            text = text[: token.start()] + new + text[token.end() :]
            continue
        if random.random() < 0.5:
            lines.insert(at, random.choice(lines))
        else:
            del lines[at]
        text = "\n".join(lines)
    return text.encode("utf-8", "surrogateescape" if "\udcff" in text else "replace")


def _rebuild(file: Path, random: Random) -> None:
    """Write an archive again with other arrays."""
    try:
        with np.load(file) as archive:
            arrays: dict[str, Any] = dict(archive)
    except Exception:  # changed before
        return
    for _ in range(random.choice((1, 1, 2))):
        name = random.choice(list(arrays))
        array = arrays[name]
        changes: tuple[Callable[[], Any], ...] = (
            lambda array=array: array.astype(random.choice(["<f4", "<i8", "<c16", "U5", "S3", "?", "<M8[s]", ">f8"])),
            lambda array=array: array[None],
            lambda array=array: array.reshape(-1)[: random.randrange(4)],
            lambda array=array: np.full_like(array, random.choice([-1, 0, 2**31])),
            lambda array=array: np.full(array.shape, random.choice([np.nan, np.inf, 1e308, -1e308, 0.5])),
            lambda: np.array([{"a": 1}], dtype=object),
            lambda: np.zeros(random.choice([10**6, 3 * 10**7]) if random.random() < 0.1 else 10),
            lambda: np.zeros((0, 3)),
            lambda: np.zeros(2, dtype=[("a", "<i4"), ("b", "<f8")]),
            lambda array=array: arrays[random.choice(list(arrays))],
        )
        with contextlib.suppress(ValueError, TypeError, OverflowError):
            arrays[name] = random.choice(changes)()
    if random.random() < 0.2:
        del arrays[random.choice(list(arrays))]
    large = sum(array.nbytes for array in arrays.values()) > 10**7
    with np.errstate(all="ignore"):
        (np.savez_compressed if large or random.random() < 0.2 else np.savez)(file, **arrays)
    if random.random() < 0.3:  # a header that claims another size
        content = file.read_bytes()
        shape = random.choice([b"(3000000000,), ", b"(-1,), ", b"(99999, 99999, 9999), ", b"(), ", b"((), "])
        file.write_bytes(
            re.sub(rb"\([\d, ]*\), +", lambda old: shape.ljust(len(old[0]))[: len(old[0])], content, count=1)
        )


# Commands


def examine(examples: Path, case: str, folder: Path) -> Outcome:
    """Change an example and run a command on it, in ``folder``; the random numbers follow from ``case``."""
    random = Random(case)
    name, command = _commands(random)
    (shutil.copytree if (examples / name).is_dir() else shutil.copy)(examples / name, folder / name)
    with np.errstate(all="ignore"):
        mutate(folder / name, random)
    with contextlib.chdir(folder):
        return _dmtl(*command)


def _short(advance: Callable[[Any, int], None]) -> Callable[[Any, int], None]:
    """Return an ``advance`` of the runner that plays a few rounds."""
    return lambda runner, until: advance(runner, min(until, runner.round + ROUNDS))


def _dmtl(*arguments: str) -> Outcome:
    from dmtl.__main__ import main
    from dmtl.runtime.runner import Runner

    output, code = io.StringIO(), 0
    with (
        warnings.catch_warnings(),  # each command puts its own printer of warnings around the last one
        contextlib.redirect_stdout(output),
        contextlib.redirect_stderr(output),
        patch.object(sys, "argv", ["dmtl", *arguments]),
        patch.object(Runner, "advance", _short(Runner.advance)),
    ):
        try:
            main()
        except SystemExit as leaving:
            code = int(leaving.code or 0)
        except BaseException as error:  # main prints its errors, and must not raise any
            traceback.print_exception(error, file=output)
            code = 1
    printed = output.getvalue()
    kind = (
        "fine" if code == 0 else "refused" if 2 <= code <= 5 and "Traceback" not in printed else _place(printed, code)
    )
    return Outcome(kind, f"dmtl {' '.join(arguments)}", printed)


def _place(printed: str, code: int) -> str:
    """Return where a command failed: the last line of dmtl in the traceback, and the error."""
    frames = re.findall(r'File ".*/(dmtl/[^"]*)", line (\d+), in (\w+)', printed)
    errors = re.findall(r"^(\w[\w.]*(?:Error|Exception|Warning|Interrupt)\b.*)", printed, re.MULTILINE)
    where = ":".join(frames[-1]) if frames else "?"
    return f"{where}: {errors[-1][:110] if errors else f'exit code {code}'}"


def _serve(examples: Path, pipe: Connection, log: Path) -> None:
    """Examine the cases that arrive."""
    now = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (now + MEMORY, now + MEMORY))
    with log.open("w") as trace:
        faulthandler.enable(trace)
        while case := pipe.recv():
            faulthandler.dump_traceback_later(SECONDS - 1, file=trace)
            with tempfile.TemporaryDirectory(dir=examples.parent) as folder:
                examined = examine(examples, case, Path(folder))
            faulthandler.cancel_dump_traceback_later()
            pipe.send((examined.kind, examined.command))


class Worker:
    """A process that examines one case after another, and is replaced when one kills it."""

    def __init__(self, examples: Path, number: int) -> None:
        self._log = examples.parent / f"trace-{number}"
        self.pipe, theirs = multiprocessing.Pipe()
        self._process = multiprocessing.get_context("fork").Process(
            target=_serve, args=(examples, theirs, self._log), daemon=True
        )
        self._process.start()
        theirs.close()
        self.case, self.began = "", 0.0

    def give(self, case: str) -> None:
        self.case, self.began = case, time.monotonic()
        self.pipe.send(case)

    def lost(self) -> str:
        """End the process and return why it has no answer."""
        self._process.join(1)  # one that has crashed closes its pipe before it has ended
        late = self._process.is_alive()
        self._process.kill()
        self._process.join()
        frames = re.findall(r'File ".*/(dmtl/[^"]*)", line (\d+) in (\w+)', self._log.read_text())
        where = ":".join(frames[0]) if frames else "?"
        return f"{where}: {'no answer in time' if late else f'process died: {self._process.exitcode}'}"


def run(examples: Path, seed: int, count: int, processes: int) -> Iterator[tuple[str, Outcome]]:
    """Yield each case and its outcome."""
    cases = iter([f"{seed}:{number}" for number in range(count)])
    workers = [Worker(examples, number) for number in range(processes)]
    for worker in workers:
        worker.give(next(cases, ""))
    while busy := [worker for worker in workers if worker.case]:
        share = max(1.0, os.getloadavg()[0] / len(os.sched_getaffinity(0)))  # other work makes all commands slower
        ready = wait([worker.pipe for worker in busy], timeout=1)
        for worker in busy:
            case = worker.case
            try:
                if worker.pipe in ready:
                    yield case, Outcome(*worker.pipe.recv(), "")
                elif time.monotonic() - worker.began > SECONDS * share:
                    raise EOFError
                else:
                    continue
            except (EOFError, ConnectionError):
                yield case, Outcome(worker.lost(), "", "")
                workers[workers.index(worker)] = worker = Worker(examples, workers.index(worker))
            worker.give(next(cases, ""))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--count", type=int, default=5000)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--processes", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--one", metavar="CASE", help="repeat one case in this process")
    given = parser.parse_args()
    shared = Path("/dev/shm")
    base = Path(tempfile.mkdtemp(dir=shared if shared.is_dir() else None))
    try:
        examples = base / "examples"
        examples.mkdir()
        make_examples(examples)
        if given.one:
            folder = Path(tempfile.mkdtemp())
            examined = examine(examples, given.one, folder)
            print(f"cd {folder}; {examined.command}\n{examined.printed}\n{examined.kind}")
            return 0
        with contextlib.chdir(examples):  # loads what draws figures, once for all processes
            _dmtl("report", "--html", "--out", str(base / "page"), "run")
        began, failures, counts = time.monotonic(), dict[str, list[str]](), Counter[str]()
        for case, outcome in run(examples, given.seed, given.count, given.processes):
            good = outcome.kind in ("fine", "refused")
            counts[outcome.kind if good else "failed"] += 1
            if not good:
                failures.setdefault(outcome.kind, []).append(case)
        print(f"{given.count} commands in {time.monotonic() - began:.0f} s: {dict(counts)}")
        for kind, cases in sorted(failures.items(), key=lambda item: -len(item[1])):
            print(f"{len(cases):5} x {kind}\n        --one {cases[0]}")
        return 1 if failures else 0
    finally:
        shutil.rmtree(base, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
