"""Count what a simulated round of eight convolutional networks downloads from its device, and how often it waits.

    python benchmarks/speed/device_traffic.py [DATA]

DATA is a set of images, by default mnist. The script needs PyTorch. Without a GPU it takes the same path on CPU
tensors, whose transfers are counted alike. Without DMTL_ON_DEVICE=1, a run downloads each gradient instead.
"""

import argparse
import os
from collections import Counter

import dmtl
from dmtl.core.device.transfers import TRAFFIC
from dmtl.runtime.devices import place_nodes
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config

RANKS = 8
ROUNDS = 4
DIFFUSION = "diffusion:step_size=0.1"
PULL = "median-pull:step_size=0.001,strength=1,checks=true,trust_majority=true,clusters=true"
CASES = [  # method, screen, gradients in a round
    (DIFFUSION, "average", 1),
    (DIFFUSION, "median", 1),
    (DIFFUSION, "nnm:f=1+trimmed-mean:b=1", 1),
    (DIFFUSION, "auto", 1),
    (PULL, "average", 10),
]


def count_last_round(data: str, method: str, screen: str) -> tuple[Counter[str], int]:
    """Return the transfers of the last round, and the bytes of one model."""
    settings = {"data": data, "task": "cnn", "algorithm": method, "screen": screen, "topology": "complete"}
    plan = dmtl.plan(parse_config(settings | {"rounds": ROUNDS}), ranks=RANKS)
    nodes = place_nodes(plan, plan.nodes(range(RANKS)))
    totals = []
    run_nodes(nodes, ROUNDS, watch=lambda states: totals.append(TRAFFIC.copy()))
    return totals[-1] - totals[-2], nodes[0].message_bytes


def main() -> None:
    """Print a row for each case."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", nargs="?", default="mnist")
    data = parser.parse_args().data
    os.environ["DMTL_ON_DEVICE"] = "1"
    print("| method | screen | waits | bytes downloaded | bytes of the gradients | ratio |")
    print("|---|---|---|---|---|---|")
    for method, screen, gradients in CASES:
        traffic, model_bytes = count_last_round(data, method, screen)
        gradient_bytes = RANKS * gradients * model_bytes
        downloaded = traffic["bytes_down"]
        print(
            f"| `{method.partition(':')[0]}` | `{screen}` | {traffic['waits']} | {downloaded:,} | {gradient_bytes:,} "
            f"| {downloaded / gradient_bytes:.4f} |"
        )


if __name__ == "__main__":
    main()
