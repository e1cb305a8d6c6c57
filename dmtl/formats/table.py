"""The additions of each format, and the values that files of earlier formats imply by lacking them.

A format is a numbered version of the files that a run stores. A setting that is added to ``Config`` needs a row in
``SETTINGS``. One that is added to a component needs a row if its default changes models. The row holds the value that
reproduces the models of earlier releases.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Any

__all__ = [
    "ARRAYS",
    "FIRST_FORMAT_WITH_ALONE_IN_ALL_STUDIES",
    "FIRST_FORMAT_WITH_ANY_NETWORK",
    "FIRST_FORMAT_WITH_AWAITED_NEWS",
    "FIRST_FORMAT_WITH_BEST_ALONE",
    "FIRST_FORMAT_WITH_BOUNDED_FITS",
    "FIRST_FORMAT_WITH_BOUNDED_SLOPES",
    "FIRST_FORMAT_WITH_CHECKED_PRIVACY",
    "FIRST_FORMAT_WITH_CHOSEN_RHO",
    "FIRST_FORMAT_WITH_CLASS_ECHO",
    "FIRST_FORMAT_WITH_COLUMN_STEPS",
    "FIRST_FORMAT_WITH_COMMON_STEPS",
    "FIRST_FORMAT_WITH_COMPETING_GRAPHS",
    "FIRST_FORMAT_WITH_COMPLEMENTS",
    "FIRST_FORMAT_WITH_EMBEDDINGS",
    "FIRST_FORMAT_WITH_EXACT_LOCAL",
    "FIRST_FORMAT_WITH_FAIR_STREAMS",
    "FIRST_FORMAT_WITH_FILLED_PLACES",
    "FIRST_FORMAT_WITH_FULL_FORWARDING",
    "FIRST_FORMAT_WITH_HEEDED_SETTINGS",
    "FIRST_FORMAT_WITH_HELD_OUT_SCORES",
    "FIRST_FORMAT_WITH_HONEST_RANK",
    "FIRST_FORMAT_WITH_HONEST_TWIN",
    "FIRST_FORMAT_WITH_INHERITED_RULES",
    "FIRST_FORMAT_WITH_JOINED_LISTS",
    "FIRST_FORMAT_WITH_KEPT_CLASSES",
    "FIRST_FORMAT_WITH_KEPT_VOTES",
    "FIRST_FORMAT_WITH_LASTING_PULL",
    "FIRST_FORMAT_WITH_LEARNT_STRENGTH",
    "FIRST_FORMAT_WITH_LIMITED_RHO",
    "FIRST_FORMAT_WITH_LIMITED_WEIGHTS",
    "FIRST_FORMAT_WITH_LIMITED_WORK",
    "FIRST_FORMAT_WITH_MATCHED_CELLS",
    "FIRST_FORMAT_WITH_MOVING_LEVELS",
    "FIRST_FORMAT_WITH_NUMBERED_LOOPS",
    "FIRST_FORMAT_WITH_ONE_BASELINE",
    "FIRST_FORMAT_WITH_OSCILLATION_END",
    "FIRST_FORMAT_WITH_PLANNING",
    "FIRST_FORMAT_WITH_RARE_EVENTS",
    "FIRST_FORMAT_WITH_RENEWED_SCALES",
    "FIRST_FORMAT_WITH_REUSED_FORGERIES",
    "FIRST_FORMAT_WITH_REVISED_SCALES",
    "FIRST_FORMAT_WITH_ROTATED_PIXELS",
    "FIRST_FORMAT_WITH_SAMPLES",
    "FIRST_FORMAT_WITH_SCALED_GROUPS",
    "FIRST_FORMAT_WITH_SEALED_LIES",
    "FIRST_FORMAT_WITH_SELECTION",
    "FIRST_FORMAT_WITH_SHARED_ROWS",
    "FIRST_FORMAT_WITH_SINGLE_RUN_CELLS",
    "FIRST_FORMAT_WITH_SORTED_ENDS",
    "FIRST_FORMAT_WITH_STATED_TARGETS",
    "FIRST_FORMAT_WITH_STREAM_LEVELS",
    "FIRST_FORMAT_WITH_SUMMARIES",
    "FIRST_FORMAT_WITH_SUPPORTED_FORCES",
    "FIRST_FORMAT_WITH_TASK_DIGESTS",
    "FIRST_FORMAT_WITH_TEXT_VECTORS",
    "FIRST_FORMAT_WITH_TRUE_SCALES",
    "FIRST_FORMAT_WITH_TRUST",
    "FIRST_FORMAT_WITH_TRUTH_WORDS",
    "FIRST_FORMAT_WITH_TUNING_FOLDS",
    "FIRST_FORMAT_WITH_T_TESTS",
    "FIRST_FORMAT_WITH_WEIGHED_NOISE",
    "FIRST_FORMAT_WITH_WHOLE_LIES",
    "FORMAT",
    "LAST_FORMAT_WITH_GATE",
    "SETTINGS",
]

FORMAT = 20
"""The format that this version writes."""
FIRST_FORMAT_WITH_JOINED_LISTS = 17
"""Before this format, the flags --drop, --categories and --set replaced the lists of a study's file."""
FIRST_FORMAT_WITH_SAMPLES = 5
"""Before this format, a rank of a large mixed model kept its nearest tasks and no common sample."""

_PENALTIES = (
    *("clustered", "dmtrl", "dsml", "hierarchical", "joint-sparse", "mean-regularised", "relationship", "rmtfl"),
    *("robust-mtl", "smtl", "trace-norm"),
)
FIRST_FORMAT_WITH_TRUST = 7
"""Before this format, 'auto' chose a 'median-pull' without trust_majority, and 'empirical-bayes' hashed its summaries
without a nonce.
"""
FIRST_FORMAT_WITH_KEPT_CLASSES = 7
"""Before this format, held-out groups with several classes could remove all rows of one class from training."""
FIRST_FORMAT_WITH_TASK_DIGESTS = 3
"""Before this format, the identity of a run hashed the bits of all generated tasks together."""
FIRST_FORMAT_WITH_LIMITED_WEIGHTS = 5
"""Before this format, the pooled figures of a fit did not limit the weight of a task."""
FIRST_FORMAT_WITH_SUMMARIES = 4
"""Before this format, 'auto' never chose the mixed model."""
FIRST_FORMAT_WITH_SHARED_ROWS = 5
"""Before this format, tasks with the same rows drew their test rows separately."""
FIRST_FORMAT_WITH_T_TESTS = 5
"""Before this format, the stars in the table of a study came from another test."""
FIRST_FORMAT_WITH_BEST_ALONE = 7
"""Before this format, a study did not compare with the best local model."""
FIRST_FORMAT_WITH_ONE_BASELINE = 11
"""Before this format, the baseline of learning alone used the scaling of the run that it was compared with.
"""
FIRST_FORMAT_WITH_EXACT_LOCAL = 11
"""Before this format, 'local' took gradient steps even where a proximal map leads to the minimiser at once."""
FIRST_FORMAT_WITH_COMPLEMENTS = 12
"""Before this format, 'random-regular' drew a dense graph directly, however long that took."""
FIRST_FORMAT_WITH_NUMBERED_LOOPS = 12
"""Before this format, each subfolder of a resumed training loop counted its starts from 1."""
FIRST_FORMAT_WITH_PLANNING = 11
"""Before this format, stored settings had no table ``planning``."""
FIRST_FORMAT_WITH_STATED_TARGETS = 11
"""Before this format, only a loss of counts decided whether the whole numbers in a table are classes."""
FIRST_FORMAT_WITH_HONEST_RANK = 8
"""Before this format, all ranks of a run could be Byzantine."""
FIRST_FORMAT_WITH_TUNING_FOLDS = 8
"""Before this format, ``--tune`` always judged on a single split."""
FIRST_FORMAT_WITH_SELECTION = 8
"""Before this format, screened sparse penalties kept all features."""
FIRST_FORMAT_WITH_FILLED_PLACES = 8
"""Before this format, a screen counted each neighbour without a valid message as an attacker."""
FIRST_FORMAT_WITH_LASTING_PULL = 8
"""Before this format, 'auto' set no step size for neural networks, so long training undid the gain of their pull.
"""
FIRST_FORMAT_WITH_BOUNDED_SLOPES = 9
"""Before this format, the mixed model could give a task extreme slopes for long-tailed columns, or for rare categories.
"""
FIRST_FORMAT_WITH_RARE_EVENTS = 9
"""Before this format, tasks without an event could decide the vote of ``--tune``, and a task's only event was never
held out.
"""
FIRST_FORMAT_WITH_ALONE_IN_ALL_STUDIES = 12
"""Before this format, only studies of attacks and screens computed the baseline of learning alone."""
FIRST_FORMAT_WITH_MATCHED_CELLS = 9
"""Before this format, the cells of a study each took their own solver and scored their own honest ranks."""
FIRST_FORMAT_WITH_HELD_OUT_SCORES = 9
"""Before this format, 'resilient-mtl' scored on the training rows of a fixed table, unless its settings said otherwise.
"""
FIRST_FORMAT_WITH_FULL_FORWARDING = 10
"""Before this format, wrappers hid from the screen how a method divides its rows, renormalises and counts its rounds.
"""
FIRST_FORMAT_WITH_LEARNT_STRENGTH = 11
"""Before this format, ``--screen auto`` left the strength of 'laplacian' at 1."""
FIRST_FORMAT_WITH_RENEWED_SCALES = 12
"""Before this format, ``laplacian:strength=auto`` never renewed its features' scales, and classifiers had none.

Large classifiers did not run that gossip beside their sealed records.
"""
FIRST_FORMAT_WITH_HEEDED_SETTINGS = 12
"""A stated ``l2`` keeps the strength fixed under ``--screen auto``, and ``--stop`` refuses an unknown metric."""
FIRST_FORMAT_WITH_KEPT_VOTES = 12
"""Before this format, a neighbour that failed a check of 'median-pull' or 'empirical-bayes' lost its vote."""
FIRST_FORMAT_WITH_COMPETING_GRAPHS = 13
"""Before this format, each graph of a study had its own runs of learning alone, and its own stars.

The key of a run also left out its number of ranks.
"""
FIRST_FORMAT_WITH_CHECKED_PRIVACY = 13
"""Before this format, a run with an epsilon accepted settings that void it. Such a run goes on with a warning."""
FIRST_FORMAT_WITH_AWAITED_NEWS = 13
"""Before this format, asynchronous ranks never waited, even if their method had a schedule."""
FIRST_FORMAT_WITH_BOUNDED_FITS = 13
"""Before this format, only memory limited the mixed model's sample, whose summaries are part of a checkpoint."""
FIRST_FORMAT_WITH_TRUTH_WORDS = 14
"""Before this format, a generator of networkx took a word such as 'no', and any list of truth values, as true."""
FIRST_FORMAT_WITH_REUSED_FORGERIES = 14
"""Before this format, attackers always searched again for the complete rows, and a checkpoint holds that forgery."""
FIRST_FORMAT_WITH_REVISED_SCALES = 14
"""Before this format, the scales of the features could come from a rounded message, and shrank the common mean."""
FIRST_FORMAT_WITH_FAIR_STREAMS = 14
"""Before this format, an open warm-up could outlast a stream, and the open step size of 'drom' could overshoot."""
FIRST_FORMAT_WITH_ANY_NETWORK = 14
"""Before this format, 'auto' chose the mixed model only for synchronous rounds on a fixed, undirected graph."""
FIRST_FORMAT_WITH_LIMITED_WORK = 15
"""Before this format, 'empirical-bayes' limited neither a neighbour's work nor the stretching of a sealed direction."""
FIRST_FORMAT_WITH_SUPPORTED_FORCES = 16
"""Before this format, 'empirical-bayes' also limited the work of forces that a rank's rows support."""
FIRST_FORMAT_WITH_WEIGHED_NOISE = 15
"""Before this format, the mixed model took a gross misfit for noise."""
FIRST_FORMAT_WITH_STREAM_LEVELS = 15
"""Before this format, the filters of a stream forgot the level of its targets, and its rounds counted test rows."""
FIRST_FORMAT_WITH_INHERITED_RULES = 15
"""Before this format, the rules for single methods did not apply to their subclasses."""
FIRST_FORMAT_WITH_SEALED_LIES = 15
"""Before this format, an attack on models altered the bytes of sealed or signed records, which receivers discarded."""
FIRST_FORMAT_WITH_MOVING_LEVELS = 16
"""In the format before, the level of a stream was the mean of all its targets."""
FIRST_FORMAT_WITH_WHOLE_LIES = 16
"""Before this format, a summary that sealed an attack's model kept a part of the attacker's true model."""
FIRST_FORMAT_WITH_SCALED_GROUPS = 16
"""Before this format, the last step of gossip with strength=auto ignored the scales that its rounds had learnt."""
FIRST_FORMAT_WITH_ROTATED_PIXELS = 17
"""Before this format, each pixel of a rotated table had its own deviation, on which the stored models depend."""
FIRST_FORMAT_WITH_SORTED_ENDS = 18
"""Before this format, the digests of a networkx graph depended on the order in which its links were added."""
FIRST_FORMAT_WITH_CLUSTER_VOTES = 18
"""Before this format, 'auto' did not let the unrelated neighbours of a neural network abstain."""
FIRST_FORMAT_WITH_HONEST_TWIN = 19
"""Before this format, the Byzantine ranks of a run's twin were silent."""
FIRST_FORMAT_WITH_COMMON_STEPS = 19
"""Only in this format, a study gives the plain average the step size of the screens beside it."""
FIRST_FORMAT_WITH_CHOSEN_RHO = 19
"""Before this format, the default rho of a primal-dual method did not depend on the graph."""
FIRST_FORMAT_WITH_EMBEDDINGS = 19
"""Before this format, ``--screen auto`` personalised at most 1,000 features, and at most 4,000 columns could gossip."""
FIRST_FORMAT_WITH_TRUE_SCALES = 20
"""Before this format, a simulated attacker reported false means and variances by default."""
FIRST_FORMAT_WITH_SINGLE_RUN_CELLS = 20
"""In the format before, a study gave all its cells the step size of its screens."""
FIRST_FORMAT_WITH_LIMITED_RHO = 20
"""In the format before, the chosen rho also rose on unscaled rows, and moved far in short runs."""
FIRST_FORMAT_WITH_OSCILLATION_END = 20
"""Before this format, a screened run whose losses oscillated took all its rounds."""
FIRST_FORMAT_WITH_COLUMN_STEPS = 20
"""Before this format, a column that a few rows make steep shortened the default step in all columns."""
FIRST_FORMAT_WITH_CLASS_ECHO = 20
"""Before this format, a classifier with strength=auto did not check whether its neighbours are like it."""
FIRST_FORMAT_WITH_TEXT_VECTORS = 20
"""Before this format, bracketed lists in a text file were categories, and one encoding applied to all files."""
LAST_FORMAT_WITH_GATE = 15
"""Up to this format, ``--screen auto`` never chose 'step-clipping'."""

SETTINGS: Mapping[int, Mapping[str, Mapping[str, Any]]] = {
    2: {
        "config": {"own_vector": "copy"},
        "algorithm fedspd": {"local_steps": 0},
        "algorithm gradient-tracking": {"cap": inf},  # With any cap, each rank keeps its own default step.
        "algorithm mgda": {"tolerance": 0.0},
        "compressor quantise": {"bucket": 10**9},
        "data file": {"by_type": True},
    },
    3: {
        "data file": {
            "by_type": False,
            "text": "",
            "gaps": "",
            "decimal": "auto",
            "header": "auto",
            "sheet": "",
            "guessed": True,
        },
        "topology file": {"guessed": True},
        "algorithm fedspd": {"merge_from": 0},
        "config": {
            "own_vector": "auto",
            "targets": "none",
            "agreement": "trusting",
            "sums": "numpy",
            "interface": "auto",
            "returns": True,
        },
        "algorithm dadmm": {"screened": False},
        "algorithm mocha": {"screened": False},
        "algorithm network-lasso": {"guard": 0},
        "algorithm pdmm": {"screened": False},
        **{
            f"algorithm {name}": {"solver": "gradient"}
            for name in ("laplacian", "mean-regularised", "joint-sparse", "trace-norm", "relationship")
        },
        **{f"algorithm {name}": {"solver": "gradient"} for name in ("clustered", "robust-mtl", "rmtfl")},
        "attack loss-hugging": {"whole": False},
    },
    4: {
        "config": {"preprocessing": "plain"},
        "data file": {"row_weights": "", "exposure": "", "min_count": 1, "min_groups": 0},
        "attack forge": {"relay": "drop"},
    },
    5: {
        "algorithm mixed-model": {"flooding": "ranks", "certify": 0},
        "algorithm auto": {"certify": 0},
        "algorithm drom": {"significance": 0.0},
        "data file": {"trials": "", "formula": "", "outvote": False},
    },
    6: {
        "algorithm mixed-model": {"complete_rows": False, "validation_folds": 0},
        "algorithm auto": {"validation_folds": 0},
        "algorithm empirical-bayes": {"sealed": False},
        "algorithm median-pull": {"checks": False, "hold_out": 0.0},
        "attack backdoor": {"paced": False},
        "data file": {"counted_rows": False},
    },
    7: {
        **{f"algorithm {name}": {"trust_majority": False} for name in ("auto", "mixed-model", "empirical-bayes")},
        "config": {"twin": True, "baseline": True},
        **{f"algorithm {name}": {"screened": False} for name in _PENALTIES},
        "data file": {"separator": "", "named_task": False, "revised": False},
        "topology file": {"form": "auto", "revised": False},
    },
    8: {
        "data file": {"by_codes": False},
        "topology file": {"strict": False},
        "algorithm dmtrl": {"solver": "gradient"},
        "algorithm fednova-gossip": {"most_steps": 0},
        "algorithm median-pull": {"lasting": False},
        "config": {"personalise": None, "tune_folds": None},
    },
    9: {
        "config": {"test_set": "own", "inactive_links": "missing", "truthful_scales": False},
        "partition shards": {"keep_order": True},
        "topology file": {"by_names": False},
        "data file": {"labelled": "numbers"},
        "algorithm shared-subspace": {"settles": False},
    },
    10: {
        "algorithm relationship-network": {"by_tensors": False},
        "config": {"curve_rows": 0, "rank_order": "former", "strict_scales": False},
        "data samples": {"revised": False},
        "algorithm empirical-bayes": {"hedged": False},
        **{f"task {name}": {"limited": False} for name in ("poisson", "negative-binomial")},
    },
    11: {},
    12: {},
    13: {},
    14: {},
    15: {},
    16: {},
    17: {},
    18: {},
    19: {f"algorithm {name}": {"related": False} for name in ("auto", "median-pull")},
    20: {"config": {"equal_screens": None}},
}
"""The value that each added setting had in all earlier formats.

The keys are the format that added the setting, then 'config' or the 'KIND NAME' of a component, and then the name of
the setting.
"""

ARRAYS: Mapping[int, tuple[str, ...]] = {
    2: ("*.moments.*", "*.unit", "*.solved", "*.floor", "*.curvature", "*.root", "model.whole", "model.told"),
    3: (),
    4: (),
    5: ("*.energy", "*.effect_table", "*.converged", "*.dispersion", "*.is_sandwich"),
    6: (),
    7: (
        "*.caution",
        "*.silence",
    ),
    8: (),
    9: (),
    10: (
        "*.alone_log_gain",
        "*.alone_dof",
    ),
    11: (),
    12: (
        "*.is_settled",
        "*.probes.*.borrowed",
        "*.probes.*.related",
        "*.record.mean_scores",
        "*.record.best_scores",
        "*.record.initial_losses",
        "*.record.learnt_rows",
    ),
    13: ("*.feature_scales",),
    14: (),
    15: ("*.edge_work", "*.filters.level_column", "*.filters.totals.*", "*.used_change"),
    16: (),
    17: (
        *("memory.*.neighbours", "memory.*.is_far", "memory.*.first_vector", "memory.*.pull_moments"),
        *("memory.*.vector_content", "memory.*.first_result_norm", "memory.*.was_model"),
    ),
    18: ("memory.*.vector_content", "*.record.cluster_rounds", "*.record.excess_length", "*.record.is_cluster_worse"),
    19: ("*.squared_gaps",),
    20: ("*.is_unlike",),
}
"""The name patterns of the arrays that each format added to a state. An earlier state gets their values of round 0."""
