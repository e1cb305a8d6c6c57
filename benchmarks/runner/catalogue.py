"""What ``make benchmarks`` measures.

To add a table, write a script that prints it as Markdown, and name its command here. Put the lines
``<!-- table NAME -->`` and ``<!-- end -->`` into its page, and run ``make benchmarks PAGE=NAME``. From then on, a test
fails if the page differs from the stored rows.
"""

FIVE_SETS = "five-sets"
RANKINGS = {f"screens-{setting}": setting for setting in ("digits", "mini-batches", "network", "schools", "clusters")}
MOMENTUM = "screens-momentum"
"""The mini-batches again, with momentum and fewer screens. It does not count towards the places of the ranking."""
PAGES = {
    "defence": {
        FIVE_SETS: "robustness/five_sets.py",
        "empirical-bayes": "robustness/empirical_bayes.py",
        "demonstration": "figures/demonstration.py --out docs/images/demonstration.png",
    },
    "screens": {
        **{name: f"screens/ranking.py {setting}" for name, setting in RANKINGS.items()},
        MOMENTUM: "screens/ranking.py momentum",
        "audit": "screens/audit.py --screens trimmed-mean:2 geometric-median --batches 0",
    },
    "guarantees": {
        "faults": "robustness/guarantees.py --draws 1000",
        "widths": "robustness/widths.py",
        "long-tails": "robustness/long_tails.py",
        "outnumbered": "robustness/outnumbered.py --cases linear skewed --seeds 31 32",
        "mini-batches": (
            "robustness/mini_batches.py --columns alone auto auto/suite nnm/simple auto/rotation nnm/rotation "
            "--repeated 4"
        ),
        "short-models": 'robustness/short_models.py --defences auto "centred inputs"',
        "loop-gradients": (
            "robustness/own_loops.py gradients --columns honest attacked "
            '--rows SGD Adam "falling step size" "falling, as updates"'
        ),
        "missing-messages": "robustness/missing_messages.py",
        "any-network": "robustness/any_network.py networks",
    },
    "speed": {
        "growth": "speed/growth.py",
        "many-tasks": "speed/many_tasks.py",
        "lean-ranks": "speed/lean_ranks.py",
        "late-messages": "speed/late_messages.py",
        "ten-thousand": "speed/scaling_gossip.py --topologies random-regular:d=6 --processes 1 --minutes 0",
        "costs": 'speed/costs.py --rounds 400 --graphs torus --blocks "joint sparsity" Laplacian',
    },
    "accuracy": {
        "against-lme4": "accuracy/against_lme4.py",
        "published-methods": "accuracy/published_methods.py",
        "own-features": "accuracy/own_features.py",
        "streams": "accuracy/streams.py",
        "neural-clusters": "robustness/neural_clusters.py --attacks forge --seeds 41 42",
        "plain-intervals": "effects/honest_effects.py --draws 100",
        "certified": 'effects/certified.py --draws 40 --sites 10 20 100 --lies "shift 3" "shift 2, wide column"',
    },
}
"""For each page, the name and the command of each measurement."""
COMMANDS = {name: command for page in PAGES.values() for name, command in page.items()}
