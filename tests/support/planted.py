"""Sites with a table each, in which texts and numbers are planted that no other site may see."""

from __future__ import annotations

import struct
from pathlib import Path

import numpy as np

__all__ = ["DATA", "find_planted", "write_sites"]

DATA = "file:site{rank}/rows.csv,task=clinic,target=dose,categories=onehot,missing=mean"
TEXTS = ("ZEBRA-WARD", "Signed by QUAGGA", "OKAPI")
NUMBERS = (47.1357, 83.2468, 41.3791, 62.9753, 68.4321, 31.6942, 177.7531)


def write_sites(folder: Path) -> None:
    """Write four sites. 'west' has a rare ward, a footer and a single weight, and 'tiny' has two rows."""
    rng = np.random.default_rng(0)
    tables = {}
    for name in ("north", "south", "west"):
        ages, weights = rng.normal(55, 15, 24), rng.normal(75, 12, 24)
        doses = 35 - 0.2 * ages + 0.1 * weights + rng.normal(size=24)
        tables[name] = [[f"{ages[i]:.1f}", f"{weights[i]:.1f}", "AB"[i % 2], f"{doses[i]:.2f}"] for i in range(24)]
    for index, row in enumerate(tables["west"]):
        row[1] = "" if index else str(NUMBERS[6])
        row[2] = TEXTS[0] if index < 2 else row[2]
    tables["tiny"] = [[age, weight, TEXTS[2], dose] for age, weight, dose in (NUMBERS[:3], NUMBERS[3:6])]
    for rank, (name, rows) in enumerate(tables.items()):
        lines = ["clinic,age,weight,ward,dose", *(",".join(map(str, [name, *row])) for row in rows)]
        (folder / f"site{rank}").mkdir()
        footer = [TEXTS[1]] if name == "west" else []
        (folder / f"site{rank}/rows.csv").write_text("\n".join([*lines, *footer, ""]))


def find_planted(content: bytes) -> list[object]:
    """Return the planted values in some bytes: as text, or as floats of either precision and byte order."""
    spellings = {text: [text.encode()] for text in TEXTS}
    spellings |= {x: [str(x).encode(), *(struct.pack(code, x) for code in ("<d", ">d", "<f"))] for x in NUMBERS}
    return [value for value, forms in spellings.items() if any(form in content for form in forms)]
