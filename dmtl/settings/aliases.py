"""The names that papers and other libraries give to dmtl's components, in one table.

An alias is only another spelling of a component: a run stores dmtl's name, and reports how it has translated the alias.
If the two are not exactly the same, the table describes the difference, and the run prints that too. The name of a
component that dmtl lacks is an error, and never runs a substitute. Capitals, hyphens, underscores and spaces do not
matter.

The names of ByzFL and Blades are those of their classes. ``docs/site/papers.py`` writes the table into the manual.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from dmtl.inputs.kinds import add_reason


class Alias(NamedTuple):
    """A row of the table, which gives the alternative names of one component."""

    kind: str
    names: str
    """The alternative names, separated by spaces."""
    component: str
    """The component's name in dmtl, with any settings that the alternative names imply."""
    difference: str = ""
    """Whole sentences on how dmtl's component differs from the original that has these names."""
    screen: str = ""
    """The screen that is part of a method with these names."""


_STEP_ORDER_NOTE = (
    "It takes the gradient step before combining the models, whereas the paper takes both from the same model."
)
_BATCH_NOTE = "Gradients use all rows unless the loss has a batch size."
_NO_SERVER_NOTE = add_reason("Ranks average with their neighbours", "there is no server")
_GRID_SEARCH_NOTE = "It searches on a grid for each target, which is not ByzFL's search."
_OWN_COPY_NOTE = "Give your own copy as --data FILE.npz, with the arrays X, y and task, or as a table."

ALIASES = (
    Alias("algorithm", "D-SGD D-PSGD decentralised-SGD gossip-SGD", "diffusion", f"{_STEP_ORDER_NOTE} {_BATCH_NOTE}"),
    Alias("algorithm", "DGD", "diffusion", _STEP_ORDER_NOTE),
    Alias("algorithm", "ATC", "diffusion"),
    Alias("algorithm", "gossip", "adaptive-gossip", "For one common model, dmtl chooses 'diffusion'."),
    Alias("algorithm", "BRIDGE BRIDGE-T", "diffusion", _STEP_ORDER_NOTE, "trimmed-mean"),
    Alias("algorithm", "BRIDGE-M", "diffusion", _STEP_ORDER_NOTE, "median"),
    Alias("algorithm", "BRIDGE-K", "diffusion", _STEP_ORDER_NOTE, "krum"),
    Alias("algorithm", "BRIDGE-B", "diffusion", _STEP_ORDER_NOTE, "bulyan"),
    Alias(
        "algorithm",
        "ClippedGossip",
        "diffusion",
        "The paper also uses momentum, as in diffusion:momentum=0.9.",
        "self-centred-clipping",
    ),
    Alias("algorithm", "ADMM", "dadmm", "This is the decentralised form, for one common model."),
    Alias("algorithm", "primal-dual", "empirical-bayes", "For one common model, dmtl chooses 'pdmm'."),
    Alias("algorithm", "FedAvg", "fedavg-gossip", _NO_SERVER_NOTE),
    Alias("algorithm", "FedProx", "fedprox-gossip", _NO_SERVER_NOTE),
    Alias("algorithm", "FedNova", "fednova-gossip", _NO_SERVER_NOTE),
    Alias("algorithm", "SCAFFOLD", "scaffold-gossip", _NO_SERVER_NOTE),
    Alias("algorithm", "DiLoCo", "local-gossip", _NO_SERVER_NOTE),
    Alias("algorithm", "global", "diffusion", "It trains one model for all tasks."),
    Alias("algorithm", "Li2020", "resilient-mtl", "By default it has guards that the paper lacks."),
    Alias("algorithm", "MTRL", "relationship"),
    Alias("screen", "Mean none", "average"),
    Alias("screen", "TrMean CWTM", "trimmed-mean", "Unlike a server, a rank never trims its own value."),
    Alias("screen", "BRIDGE BRIDGE-T", "trimmed-mean"),
    Alias("screen", "BRIDGE-M CWMed coordinate-median coordinate-wise-median", "median"),
    Alias("screen", "BRIDGE-K", "krum"),
    Alias("screen", "BRIDGE-B", "bulyan"),
    Alias("screen", "GeoMed RFA", "geometric-median"),
    Alias("screen", "ClippedGossip SCClip SCC", "self-centred-clipping"),
    Alias("screen", "CenteredClipping CClip", "centred-clipping"),
    Alias("screen", "MoNNA", "nna", "This is its aggregation rule; the paper's method also uses momentum."),
    Alias("screen", "MOZI", "ubar"),
    Alias("pre-screen", "Clipping", "clip", "It clips around the rank's own vector, and ByzFL around zero."),
    Alias(
        "attack",
        "FOE fall-of-empires InnerProductManipulation IPMAdversary",
        "ipm",
        "Its factor eps is 0.1 by default, and 2 in ByzFL.",
    ),
    Alias(
        "attack",
        "ALittleIsEnough little-is-enough LIE ALIEAdversary",
        "alie",
        "It subtracts z standard deviations, by default the paper's number; ByzFL adds 1.5.",
    ),
    Alias("attack", "Optimal_InnerProductManipulation", "line-search:direction=ipm", _GRID_SEARCH_NOTE),
    Alias("attack", "Optimal_ALittleIsEnough", "line-search:direction=alie", _GRID_SEARCH_NOTE),
    Alias(
        "attack",
        "SignFlipping",
        "sign-flip",
        "By default it negates the attacker's own message; ByzFL negates the honest mean, as sign-flip:of=mean does.",
    ),
    Alias("attack", "SignFlipAdversary", "sign-flip", "It negates the message, and Blades the gradients in training."),
    Alias("attack", "noise gaussian-noise random", "gaussian"),
    Alias("attack", "NoiseAdversary", "gaussian:sigma=0.1", "Its mean is 0, and 0.1 in Blades."),
    Alias("attack", "MinMaxAdversary", "min-max"),
    Alias("attack", "AdaptiveAdversary Fang", "fang-trim", "The same paper's attack on Krum is 'fang-krum'."),
    Alias("attack", "Inf", "extreme", "It sends several kinds of extreme numbers, and ByzFL only infinity."),
    Alias("attack", "model-replacement", "boost"),
    Alias("poison", "LabelFlipping LabelFlipAdversary", "label-flip"),
    Alias("topology", "fully-connected full all-to-all clique", "complete"),
    Alias("topology", "cycle", "ring"),
    Alias("topology", "line chain", "path"),
    Alias("topology", "regular expander", "random-regular"),
    Alias("topology", "ER random", "erdos-renyi"),
    Alias("topology", "Watts-Strogatz", "small-world"),
    Alias("topology", "scale-free", "barabasi-albert"),
    Alias("partition", "non-IID", "dirichlet", "The ranks get different shares of each class."),
    Alias("partition", "pathological", "shards"),
    Alias("task", "MSE squared-error", "least-squares"),
    Alias("task", "cross-entropy", "softmax"),
    Alias("task", "SVM", "hinge"),
)

MISSING_COMPONENTS = (
    Alias("screen", "DnC", "smea"),
    Alias("screen", "Clippedclustering Signguard", "multi-krum"),
    Alias("screen", "FLTrust Zeno", "loss-weighted"),
    Alias("attack", "SignGuardAdversary AttackclippedclusteringAdversary", "line-search"),
    Alias("data", "FEMNIST", "mnist"),
    Alias("data", "HAR UCI-HAR", "wisdm", "Give your unpacked copy as --data 'UCI HAR Dataset'."),
    Alias("data", "Vehicle SensIT", "landmine", _OWN_COPY_NOTE),
)
"""The names of well-known components that dmtl lacks, each with one of dmtl's components that has a similar purpose."""


def normalise_alias(name: str) -> str:
    """Return the form in which names are compared, without capitals, separators and American spellings."""
    return re.sub(r"[-_ ]", "", name.lower()).replace("centered", "centred").replace("ize", "ise")


def find_alias(kind: str, name: str, builtin_names: Iterable[str]) -> Alias | None:
    """Return the table row of an alias, or None if ``name`` is not an alias.

    Another spelling of one of ``builtin_names``, which are dmtl's names of that kind, counts as an alias too.
    """
    return _find_row(
        [*ALIASES, *(Alias(kind, builtin_name, builtin_name) for builtin_name in builtin_names)], kind, name
    )


def describe_missing_component(kind: str, name: str) -> str:
    """Return the error message for a well-known name whose component dmtl lacks, and otherwise an empty string."""
    row = _find_row(MISSING_COMPONENTS, kind, name)
    if not row:
        return ""
    absence = f"dmtl does not have the {kind} {name!r}. The nearest that it has is {row.component!r}."
    return f"{absence} {row.difference}".strip()


def _find_row(rows: Iterable[Alias], kind: str, name: str) -> Alias | None:
    """Return the first row of this kind that lists the name in any spelling, or None."""
    normalised_name = normalise_alias(name)
    return next(
        (row for row in rows if row.kind == kind and normalised_name in map(normalise_alias, row.names.split())), None
    )
