"""Test error by the scale of the features: that of each rank's rows, of all rows, or the one on which ranks agree.

    python benchmarks/accuracy/feature_scale.py [--seeds 20]

Twelve stations measure four features and a target. Each place has its own mean of every feature, and nearly the same
linear law holds everywhere. Half of the stations have 3 to 8 rows, the others 60. The models are exact minimisers, so
nothing but the scale differs. Three Byzantine stations send false statistics before round 0, and nothing else.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import NamedTuple

import numpy as np

from dmtl.data.scale import Scale, Statistics, common_scale, statistics

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser

STATIONS, FEATURES, TEST, NOISE, RIDGE = 12, 4, 200, 0.5, 1e-3


class Station(NamedTuple):
    """The rows of one station."""

    x: np.ndarray
    y: np.ndarray
    test_x: np.ndarray
    test_y: np.ndarray


def stations(seed: int) -> list[Station]:
    """Return the data of all stations."""
    rng = np.random.default_rng(seed)
    unit, law = 10.0 ** rng.uniform(-1, 2, FEATURES), rng.standard_normal(FEATURES)
    made = []
    for station in range(STATIONS):
        rows = int(rng.integers(3, 9)) if station % 2 else 60
        centre, own = 1.5 * rng.standard_normal(FEATURES), law + 0.1 * rng.standard_normal(FEATURES)
        x = centre + rng.standard_normal((rows + TEST, FEATURES))
        y = x @ own + NOISE * rng.standard_normal(len(x))
        made.append(Station(x[:rows] * unit, y[:rows], x[rows:] * unit, y[rows:]))
    return made


def of_all_rows(data: list[Station], claims: list[Statistics]) -> Scale:
    """Return mean and deviation over all rows, from the moments that the stations claim."""
    share = np.array([len(each.y) for each in data])[:, None] / sum(len(each.y) for each in data)
    means, variances = (np.array([getattr(claim, name) for claim in claims]) for name in ("mean", "variance"))
    mean = np.sum(share * means, axis=0)
    return Scale(mean, np.sqrt(np.sum(share * (variances + (means - mean) ** 2), axis=0)))


def scales(data: list[Station], liars: int) -> dict[str, list[Scale]]:
    """Return the scale of every station for each rule, where the first ``liars`` stations claim huge moments."""
    claims = [statistics(each.x) for each in data]
    claims[:liars] = [Statistics(1e3 * claim.mean, 1e6 * claim.variance) for claim in claims[:liars]]
    own = [Scale(each.x.mean(axis=0), each.x.std(axis=0)) for each in data]
    common = common_scale(claims)
    assert common is not None
    return {"own": own, "all rows": [of_all_rows(data, claims)] * STATIONS, "common": [common] * STATIONS}


def error(data: list[Station], used: list[Scale], strength: float) -> float:
    """Return the mean test RMSE of the minimiser of all losses and strength/2 sum over pairs |w_t - w_s|^2."""
    size = FEATURES + 1
    system, right = np.zeros((STATIONS * size, STATIONS * size)), np.zeros(STATIONS * size)
    rows = [
        np.c_[(each.x - scale.mean) / scale.deviation, np.ones(len(each.y))]
        for each, scale in zip(data, used, strict=True)
    ]
    for station, (x, each) in enumerate(zip(rows, data, strict=True)):
        block = slice(station * size, (station + 1) * size)
        system[block, block] += x.T @ x / len(x) + RIDGE * np.eye(size)
        right[block] = x.T @ each.y / len(x)
    system += strength * np.kron(STATIONS * np.eye(STATIONS) - 1, np.eye(size))
    models = np.linalg.solve(system, right).reshape(STATIONS, size)
    wrong = []
    for model, scale, each in zip(models, used, data, strict=True):
        test = np.c_[(each.test_x - scale.mean) / scale.deviation, np.ones(TEST)]
        wrong.append(np.sqrt(np.mean((test @ model - each.test_y) ** 2)))
    return float(np.mean(wrong))


def main() -> None:
    """Print the table."""
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, default=20)
    seeds = range(flags.parse_args().seeds)
    print("| features scaled by | one model | coupled models | the same, 3 Byzantine ranks |\n|---|---|---|---|")
    for rule, name in (("own", "each rank's own rows"), ("all rows", "all rows"), ("common", "`common`")):
        cells = []
        for strength, liars in ((1e4, 0), (0.1, 0), (0.1, 3)):
            errors = [error(data, scales(data, liars)[rule], strength) for data in map(stations, seeds)]
            cells.append(f"{np.median(errors):.2f}")
        print(f"| {name} | " + " | ".join(cells) + " |")


if __name__ == "__main__":
    main()
