"""The processor time for reading tables and graphs, against another version of dmtl."""

import csv
import subprocess
import sys
import tempfile
from pathlib import Path

import networkx as nx
import numpy as np
import pandas as pd

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness

WORKER = """
import sys, time
import pandas
from dmtl.data import File
from dmtl.data._frame import Frame
from dmtl.network.generators import File as GraphFile
from dmtl.runtime.memory import keep_pages

keep_pages()  # As 'dmtl fit' does.
as_fit = dict(task="site", categories="onehot", missing="shrunk", outvote=True, counted_rows=True)
for name in map(str.strip, sys.stdin):
    frame = pandas.read_parquet("table.parquet") if name == "frame" else None
    start = time.process_time()
    if name.startswith("graph"):
        GraphFile(name).graph(None, 0)
    else:
        (File(name, **as_fit) if frame is None else Frame(name, **as_fit).holding(frame)).load(0, 0)
    print(time.process_time() - start, flush=True)
"""


def write_files(folder: Path, rows: int) -> list[str]:
    rng = np.random.default_rng(0)
    table = pd.DataFrame(rng.normal(size=(rows, 10)).round(4), columns=[*"abcdefghi", "y"])
    table["site"] = rng.choice([f"s{number}" for number in range(20)], rows)
    table["arm"] = rng.choice(["old", "new"], rows)
    table.to_csv(folder / "table.csv", index=False)
    table.to_parquet(folder / "table.parquet")
    table.to_parquet(folder / "partitions", partition_cols=["site"])
    gaps = table.assign(y=table.y.mask(rng.random(rows) < 0.05), a=table.a.mask(rng.random(rows) < 0.05))
    gaps.to_parquet(folder / "gaps.parquet")
    (folder / "from_r.csv").write_text(gaps.to_csv(index=False, quoting=csv.QUOTE_NONNUMERIC).replace('""', "NA"))
    (folder / "sites").mkdir()
    for site, own in table.groupby("site"):
        own.to_csv(folder / "sites" / f"{site}.csv", index=False)
    nx.write_edgelist(nx.random_regular_graph(6, 5000, seed=0), folder / "graph.edges", data=False)
    return [*sorted(path.name for path in folder.iterdir()), "frame"]


def measure(worker: subprocess.Popen, name: str) -> float:
    print(name, file=worker.stdin, flush=True)
    return float(worker.stdout.readline())


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("python", help="the absolute path of an interpreter that has the other version")
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--repeats", type=int, default=9)
    given = parser.parse_args()
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "cwd": folder}
        with (
            subprocess.Popen([given.python, "-c", WORKER], **pipes) as other,
            subprocess.Popen([sys.executable, "-c", WORKER], **pipes) as this,
        ):
            for name in write_files(Path(folder), given.rows):
                turns = [[measure(other, name), measure(this, name)] for _ in range(given.repeats)]
                before, now = 1000 * np.min(turns, axis=0)
                rows.append([name, f"{before:.0f}", f"{now:.0f}", f"{now / before:.2f}"])
    print(harness.table(["input", "other version, ms", "this version, ms", "ratio"], rows))
    print(harness.computer(harness.load()))


if __name__ == "__main__":
    main()
