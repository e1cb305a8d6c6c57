"""Odd and damaged tables and graph files: is each read as pandas and networkx read it, or refused in one sentence?

    python tests/tools/odd_files.py --count 20000

Three of four files are tables: random numbers, names, texts and gaps, with any separator, decimal mark, quotation,
encoding, line ending and compression. One of four is a graph in one of nine formats. Half of all files then lose a part
or get wrong bytes. A whole file must be read exactly. A damaged one must be refused, or give what pandas reads from it,
told how the file is written. Each distinct failure is printed with its seed.
"""

from __future__ import annotations

import argparse
import bz2
import gzip
import json
import lzma
import tempfile
import warnings
from collections import Counter
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
import pandas as pd

from dmtl.core.errors import ConfigError
from dmtl.data.file import File
from dmtl.inputs.text import make_natural_key
from dmtl.network.generators.files import File as GraphFile

PACKERS = {"": bytes, ".gz": gzip.compress, ".bz2": bz2.compress, ".xz": lzma.compress}
WORDS = ("north", "south", "Ørsted", "a b", "x;y", "007", "10", "9", "1e3", "NA")
FORMATS = ("edges", "adj", "gml", "graphml", "gexf", "net", "json", "csv", "mtx")


class OddError(Exception):
    """A file that was read wrongly."""


def table(rng: np.random.Generator, folder: Path) -> tuple[Path, dict[str, Any], pd.DataFrame, dict[str, Any]]:
    """Write a table; return it, the settings for it, its content, and how it is written."""
    rows = int(rng.integers(3, 30))
    frame = pd.DataFrame({"task": rng.choice(WORDS, rows)})
    for number in range(int(rng.integers(1, 5))):
        kind = rng.integers(3)
        values = np.round(rng.standard_normal(rows) * 10.0 ** rng.integers(-3, 6), 4)
        frame[f"f{number}"] = values if kind else rng.integers(-5, 5000, rows)
        if kind == 2:
            frame.loc[rng.random(rows) < 0.2, f"f{number}"] = np.nan
    if rng.integers(3) == 0:
        frame["text"] = rng.choice(["low", "high", "mid, or so"], rows)
    frame["y"] = np.round(rng.standard_normal(rows), 3) + 0.0005
    separator = str(rng.choice([",", ";", "\t", "|"]))
    decimal = "," if separator != "," and rng.integers(2) else "."
    coding = str(rng.choice(["utf-8", "utf-8-sig", "utf-16"]))
    ending, packer = str(rng.choice(["\n", "\r\n"])), str(rng.choice([*PACKERS]))
    style = {"sep": separator, "decimal": decimal, "encoding": coding}
    text = frame.to_csv(
        index=False, sep=separator, decimal=decimal, lineterminator=ending, quoting=int(rng.choice([0, 2]))
    )
    path = folder / f"own.csv{packer}"
    path.write_bytes(PACKERS[packer](text.encode(coding)))
    return path, {"categories": "onehot", "missing": "mean"}, frame, style


def expected(frame: pd.DataFrame) -> np.ndarray:
    """The features that such a table has; a column without a value is none."""
    columns = []
    for name in frame.drop(columns=["task", "y"]).dropna(axis=1, how="all").columns:
        values = frame[name]
        if values.dtype.kind in "biuf":
            columns.append(values.to_numpy(float))
        else:
            columns += [(values == kind).to_numpy(float) for kind in sorted(set(values.dropna()), key=make_natural_key)]
    return np.column_stack(columns)


def check_table(rng: np.random.Generator, folder: Path, damage: bool) -> str:
    """Read a table, and return how that ended."""
    path, settings, frame, style = table(rng, folder)
    if damage:
        _damage(rng, path)
    try:
        pool = File(str(path), **settings).load(1, 0)
    except ConfigError as error:
        if not damage:
            raise OddError(f"a whole table was refused: {error}") from error
        return "refused"
    if damage:
        try:
            content = pd.read_csv(path, dtype={"task": str}, keep_default_na=True, **style)
            frame = content.rename(columns=str.strip)[list(frame.columns)]
        except Exception:  # pandas raises many kinds of errors, and then there is nothing to compare with
            return "read, and pandas does not"
        if any(frame[name].dtype.kind != "f" for name in frame.columns if name[0] in "fy"):
            return "read, with other types"
    wanted = expected(frame[frame["y"].notna()])
    if pool.x.shape != wanted.shape or not np.allclose(pool.x, wanted, rtol=1e-12, atol=0, equal_nan=True):
        raise OddError(f"other features: shape {pool.x.shape} against {wanted.shape}")
    names = [pool.labels[task] for task in pool.task] if pool.labels else []
    if not damage and names != [name.strip() for name in frame["task"]]:
        raise OddError("other tasks")
    return "read"


def check_graph(rng: np.random.Generator, folder: Path, damage: bool) -> str:
    """Read a graph, and return how that ended."""
    graph = nx.gnm_random_graph(int(rng.integers(2, 12)), int(rng.integers(1, 30)), seed=int(rng.integers(2**31)))
    graph.remove_nodes_from(list(nx.isolates(graph)))
    names = rng.permutation([f"n{number}" for number in range(20)])
    weights = bool(rng.integers(2))
    graph = nx.relabel_nodes(graph, dict(zip(graph, names.tolist(), strict=False)))
    for edge in graph.edges:
        graph.edges[edge].update({"weight": float(rng.integers(1, 9)) / 2} if weights else {})
    if not len(graph):
        return "empty"
    path = folder / f"own.{FORMATS[int(rng.integers(len(FORMATS)))]}"
    _write(path, graph, weights)
    if damage:
        _damage(rng, path)
    try:
        read = GraphFile(str(path)).graph(None, 0)
    except ConfigError as error:
        if not damage:
            raise OddError(f"a whole graph was refused: {error}") from error
        return "refused"
    if damage:
        return "read"
    labels = nx.get_node_attributes(read, "label")
    if path.suffix == ".mtx":
        order = list(graph)
        labels = {node: order[int(name) - 1] for node, name in labels.items()}
    ours = {frozenset((labels[u], labels[v])): weight for u, v, weight in read.edges(data="weight")}
    theirs = {frozenset((u, v)): weight for u, v, weight in graph.edges(data="weight")}
    if ours != theirs and not (path.suffix in (".adj", ".net") and set(ours) == set(theirs)):
        raise OddError(f"other links in {path.name}")
    return "read"


def _write(path: Path, graph: nx.Graph, weights: bool) -> None:
    """Write a graph in the format of the suffix."""
    rows = [[u, v, *([data["weight"]] if weights else [])] for u, v, data in graph.edges(data=True)]
    if path.suffix == ".csv":
        header = "Source,Target,Weight" if weights else "Source,Target"
        path.write_text("\n".join([header, *(",".join(map(str, row)) for row in rows)]) + "\n")
    elif path.suffix == ".edges":
        path.write_text("% a comment\n" + "\n".join(" ".join(map(str, row)) for row in rows) + "\n")
    elif path.suffix == ".mtx":
        number = {node: index for index, node in enumerate(graph, 1)}
        lines = [" ".join(map(str, (number[row[0]], number[row[1]], *row[2:]))) for row in rows]
        kind = "real" if weights else "pattern"
        size = f"{len(graph)} {len(graph)} {len(rows)}"
        path.write_text("\n".join([f"%%MatrixMarket matrix coordinate {kind} symmetric", size, *lines]) + "\n")
    elif path.suffix == ".json":
        path.write_text(json.dumps(nx.node_link_data(graph, edges="links")))
    else:
        writers = {".adj": nx.write_adjlist, ".gml": nx.write_gml, ".graphml": nx.write_graphml}
        {**writers, ".gexf": nx.write_gexf, ".net": nx.write_pajek}[path.suffix](graph, path)


def _damage(rng: np.random.Generator, path: Path) -> None:
    """Cut a file, or change, repeat or remove some of its bytes."""
    content = bytearray(path.read_bytes())
    for _ in range(int(rng.integers(1, 4))):
        position = int(rng.integers(max(len(content), 1)))
        length = int(rng.integers(1, 20))
        kind = rng.integers(4)
        if kind == 0:
            content = content[:position]
        elif kind == 1:
            content[position : position + 1] = rng.bytes(1)
        elif kind == 2:
            content[position:position] = content[position : position + length]
        else:
            del content[position : position + length]
    path.write_bytes(bytes(content))


def check(seed: int, folder: Path) -> str:
    """Make and read the file with that number; raise OddError, or what the readers should not raise."""
    rng = np.random.default_rng(seed)
    for old in folder.iterdir():
        old.unlink()
    kind, damage = (check_graph, "graph") if seed % 4 == 3 else (check_table, "table"), bool(rng.integers(2))
    return f"{'damaged' if damage else 'whole'} {kind[1]}: {kind[0](rng, folder, damage)}"


def main() -> None:
    """Print how many files ended in which way, and every distinct failure."""
    flags = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    flags.add_argument("--count", type=int, default=2000)
    flags.add_argument("--seed", type=int, default=0)
    given = flags.parse_args()
    warnings.simplefilter("error")
    ways, failures = Counter[str](), dict[str, list[int]]()
    with tempfile.TemporaryDirectory() as folder:
        for seed in range(given.seed, given.seed + given.count):
            try:
                ways[check(seed, Path(folder))] += 1
            except Exception as error:  # any is a finding
                failures.setdefault(f"{type(error).__name__}: {error}"[:160], []).append(seed)
    for way, count in sorted(ways.items()):
        print(f"{count:6} {way}")
    print(f"{sum(map(len, failures.values())):6} failures")
    for failure, seeds in sorted(failures.items(), key=lambda pair: -len(pair[1]))[:20]:
        print(f"{len(seeds):6} x {failure} (seed {seeds[0]})")


if __name__ == "__main__":
    main()
