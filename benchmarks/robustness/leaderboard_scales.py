"""Choose the scale of screens for the leaderboard, with equal effort for all and on seeds that it does not use.

    python benchmarks/robustness/leaderboard_scales.py
    python benchmarks/robustness/leaderboard_scales.py own.py:MyScreen:radius=1

A screen is named with its scale last, at a value that is rather too large. Each gets seven trials: that value, a tenth
and a hundredth of it; the best of these times and divided by 3.2; the best of all five times and divided by 1.8. A
trial is six runs: two settings under three attacks. Its score is the geometric mean over the settings of the error
under the worst attack.
"""

import argparse
from collections.abc import Callable
from pathlib import Path
from statistics import geometric_mean

from dmtl.cli.leaderboard import run_board
from dmtl.study.leaderboard import SCREENS

STARTS = ("balance:gamma=1", "centred-clipping:tau=1", "huber:tau=1", "sketch-guard:gamma=1", "tv:lam=0.1")
"""1 is about half the distance between two honest models"""
SEEDS = {"uneven digits": 1, "schools": 2}
"""setting -> its seed"""
ATTACKS = ("sybil", "zero-sum", "drift")
"""near the victim, far from it, and nearer than any honest neighbour"""


def search(score: Callable[[float], float], start: float) -> dict[float, float]:
    """Return the scores of the seven trials, by their scale."""
    scores = {}
    for factors in ((1, 0.1, 0.01), (10**0.5, 10**-0.5), (10**0.25, 10**-0.25)):
        best = min(scores, key=scores.get, default=start)
        for scale in (float(f"{best * factor:.2g}") for factor in factors):
            scores[scale] = score(scale)
    return scores


def trial(screen: str, folder: Path, jobs: int) -> float:
    """Return the score of a screen."""
    places = [(screen, setting, attack) for setting in SEEDS for attack in ATTACKS]
    errors = run_board([(place, SCREENS.make_run_options(place, SEEDS[place[1]])) for place in places], folder, jobs)
    return geometric_mean(max(errors[screen, setting, attack][0] for attack in ATTACKS) for setting in SEEDS)


def main() -> None:
    """Print the best scale of each screen, and all trials."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("screens", nargs="*", default=STARTS, metavar="SCREEN:SCALE=START")
    parser.add_argument("--out", type=Path, default=Path("runs/leaderboard"), help="folder for the runs")
    parser.add_argument("--jobs", type=int, default=1)
    options = parser.parse_args()
    for screen in options.screens:
        name, _, start = screen.rpartition("=")
        try:
            first = float(start)
        except ValueError:
            parser.error(f"{screen!r} does not end with a scale. Write it as huber:tau=1.")
        scores = search(lambda scale, name=name: trial(f"{name}={scale:g}", options.out, options.jobs), first)
        trials = ", ".join(f"{scale:g}: {scores[scale]:.3f}" for scale in sorted(scores))
        print(f"{name}={min(scores, key=scores.get):g}   ({trials})", flush=True)


if __name__ == "__main__":
    main()
