"""What ``make benchmarks`` measures.

To add a table, write a script that prints it as Markdown, and name its command here. Put the lines
``<!-- table NAME -->`` and ``<!-- end -->`` into its page, and run ``make benchmarks PAGE=NAME``. From then on, a test
fails if the page differs from the stored rows.
"""

FIVE_SETS = "five-sets"
REAL_TABLES = {
    f"real-{table.lower()}": table for table in ("Produc", "Cigar", "prison", "USSeatBelts", "Hsb82", "egsingle")
}
RANKINGS = {f"screens-{setting}": setting for setting in ("digits", "mini-batches", "network", "schools", "clusters")}
MOMENTUM = "screens-momentum"
"""The mini-batches again, with momentum and fewer screens. It does not count towards the places of the ranking."""
PAGES = {
    "defence": {
        FIVE_SETS: "robustness/five_sets.py",
        **{name: f"robustness/real_tables.py {table}" for name, table in REAL_TABLES.items()},
        "empirical-bayes": "robustness/empirical_bayes.py",
        "learnt-strength": "robustness/learnt_strength.py",
        "feature-scales": "robustness/feature_scales.py",
        "compression": "robustness/compression.py",
        "demonstration": "figures/demonstration.py --out docs/images/demonstration.png",
    },
    "screens": {
        **{name: f"screens/ranking.py {setting}" for name, setting in RANKINGS.items()},
        MOMENTUM: "screens/ranking.py momentum",
        "audit": "screens/audit.py",
    },
    "guarantees": {
        "faults": "robustness/guarantees.py --draws 1000",
        "outnumbered": "robustness/outnumbered.py",
        "widths": "robustness/widths.py",
        "long-tails": "robustness/long_tails.py",
        "short-models": "robustness/short_models.py",
        "loop-gradients": "robustness/own_loops.py gradients",
        "missing-messages": "robustness/missing_messages.py",
        "verdicts": "robustness/verdicts.py verdicts",
        "twin-cost": "robustness/verdicts.py cost",
        "any-network": "robustness/any_network.py networks",
        "timed-equivocation": "robustness/any_network.py timing",
    },
    "speed": {
        "growth": "speed/growth.py",
        "many-tasks": "speed/many_tasks.py",
        "sampled-tasks": "accuracy/sampled_tasks.py",
        "attacked-auto": "speed/attacked_auto.py",
        "lean-ranks": "speed/lean_ranks.py --parts job",
        "attacked-job": "speed/attacked_job.py",
        "distant-hosts": "speed/distant_hosts.py",
        "late-messages": "speed/late_messages.py",
        "costs": 'speed/costs.py --rounds 400 --graphs torus --blocks "joint sparsity" Laplacian',
    },
    "accuracy": {
        "against-lme4": "accuracy/against_lme4.py",
        "published-methods": "accuracy/published_methods.py",
        "streams": "accuracy/streams.py",
        "neural-clusters": "robustness/neural_clusters.py rivals",
        "certified": 'effects/certified.py --draws 40 --sites 10 20 100 --lies "shift 3" "shift 2, wide column"',
    },
}
"""For each page, the name and the command of each measurement."""
COMMANDS = {name: command for page in PAGES.values() for name, command in page.items()}
WITH_FALSE_SCALES = {
    *(*REAL_TABLES, "learnt-strength", "feature-scales", "audit", "faults", "outnumbered", "widths", "short-models"),
    *("verdicts", "any-network", "timed-equivocation", "published-methods", "neural-clusters"),
}
"""The measurements whose scripts state ``truthful_scales=false``. Their pages say so below each table."""
