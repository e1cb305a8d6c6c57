"""Choose the settings of a published study on held-out data.

    python benchmarks/accuracy/published_settings.py STUDY [--data PATH] [--rows ROW ...] [--jobs 2]

STUDY is one of 'dmtl reproduce' whose module has ``CANDIDATES``. All methods have the same budget: each of its
candidates is run with a seed that the study does not use, and the figure is that on held-out rows. The best one belongs
into the module.
"""

from __future__ import annotations

import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from dmtl.core.errors import DivergedError
from dmtl.runtime.memory import keep_pages
from dmtl.study.published import STUDIES

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, say, table

SEED = 1000


def measured(name: str, path: Path, given: dict[str, Any]) -> float:
    """Return the figure on held-out rows; NaN if the run diverges."""
    study = import_module(f"dmtl.study.published.{STUDIES[name]}").STUDY
    try:
        figure = float(study.run(given, SEED, False, path)["held_out"])
    except DivergedError:
        figure = float("nan")
    say(f"{figure:.2f} {given}")
    return figure


def main() -> None:
    """Print the table."""
    flags = parser(__doc__)
    flags.add_argument("study", choices=STUDIES)
    flags.add_argument("--data", default="")
    flags.add_argument("--rows", nargs="+")
    flags.add_argument("--jobs", type=int, default=2)
    given = flags.parse_args()
    module = import_module(f"dmtl.study.published.{STUDIES[given.study]}")
    if not hasattr(module, "CANDIDATES"):
        sys.exit(f"{given.study} has no settings to choose: its module has no CANDIDATES.")
    jobs = [(row, each) for row, every in module.CANDIDATES.items() for each in every]
    jobs = [(row, each) for row, each in jobs if not given.rows or row in given.rows]
    with TemporaryDirectory() as folder, ProcessPoolExecutor(given.jobs, initializer=keep_pages) as pool:
        path = Path(folder) / "data.npz"
        if module.STUDY.data:
            module.STUDY.data.prepare(Path(given.data).expanduser(), path)
        figures = list(pool.map(partial(measured, given.study, path), [each for _, each in jobs]))
    lines = [[row, str(each), f"{value:.2f}"] for (row, each), value in zip(jobs, figures, strict=True)]
    print(table(["row", "settings", "held out"], lines))


if __name__ == "__main__":
    main()
