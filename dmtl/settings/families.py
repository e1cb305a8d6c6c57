"""The families of methods, screens and attacks, and the methods to try first.

The reference manual groups components by these families, and ``dmtl list`` groups the methods by them. A component of
another package belongs to no family.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import PurePath
from types import MappingProxyType
from typing import Any, NamedTuple

from dmtl.inputs.text import escape_controls
from dmtl.screens import SCREENS_BY_FAMILY
from dmtl.settings.registry import list_component_names

_OTHERS = "others"


class Family(NamedTuple):
    """Components of one kind that work alike."""

    name: str
    about: str
    members: tuple[str, ...]


def _make_family(name: str, description: str, members: str) -> Family:
    return Family(name, description, tuple(members.split()))


_METHODS = (
    _make_family(
        "regularised",
        "a model for each task, one prior or penalty on all of them",
        """auto central-fista central-ista central-pnopt central-sparsa clustered dgsp dinuzzo dirty dmtrl dnsp dsml
        empirical-bayes frank-wolfe hierarchical joint-sparse mean-regularised mixed-model mocha pmtl relationship rmtfl
        robust-mtl shared-subspace smtl trace-norm""",
    ),
    _make_family(
        "coupled",
        "a model for each task, tied to those of its neighbours",
        """adaptive-gossip amtl bounded-pull collaborative cross-stitch dada laplacian laplacian-diffusion local
        many-task-hierarchy median-pull model-propagation network-lasso private-coordinate-descent
        relationship-network""",
    ),
    _make_family(
        "one model",
        "all ranks minimise the sum of their losses",
        "dadmm diffusion exact-diffusion extra gradient-tracking nids pairwise-gossip pdmm pg-extra",
    ),
    _make_family(
        "local steps",
        "many steps between two exchanges, for neural networks",
        """apfl ditto dpfl fedala fedavg-gossip fednova-gossip fedprox-gossip gt-adam local-gossip local-tracking pfedme
        scaffold-gossip""",
    ),
    _make_family(
        "task weights",
        "one model, with learned weights of the tasks",
        "aligned-mtl cagrad famo mgda mgda-ub nash-mtl uncertainty-weighted upgrad",
    ),
    _make_family("online", "rows that arrive one after the other", "dmtc dmtc-joint drom hedged-stream resilient-mtl"),
    _make_family("mixtures", "a few common models, shared by ranks or by rows", "clustered-fl fedem fedspd ifca"),
)
_SCREEN_DESCRIPTIONS = {
    "coordinate-wise": "each parameter by itself",
    "self-centred": "by the distance from the local model",
    "pairwise": "by the distances between all models",
    "loss-based": "by the loss on local held-out rows",
    "not robust": "for networks without Byzantine ranks",
}
_SCREENS = tuple(Family(name, _SCREEN_DESCRIPTIONS[name], (*paths,)) for name, paths in SCREENS_BY_FAMILY.items())
_ATTACKS = (
    _make_family(
        "own state",
        "from what the Byzantine rank has itself",
        "constant extreme gaussian nan omit shrink sign-flip silent stale two-faced uniform-noise",
    ),
    _make_family(
        "neighbours",
        "from the messages of honest neighbours",
        "alie boost dissensus drag fang-krum fang-trim forge hidden ipm mimic min-max min-sum mirror rewind sybil "
        "zero-sum",
    ),
    _make_family(
        "networks", "from the messages of honest neighbours, and gradients at them", "backdoor creep edge teach"
    ),
    _make_family(
        "omniscient",
        "from the graph, the screen and all data",
        "drift hug isolation line-search loss-hugging lure push spectral",
    ),
    _make_family("combined", "made of other attacks", "dual sleeper"),
    _make_family("malformed", "against the transport", "flood mute oversize side-channel truncate wrong-type"),
)

FAMILIES: Mapping[str, tuple[Family, ...]] = MappingProxyType(
    {"algorithm": _METHODS, "screen": _SCREENS, "attack": _ATTACKS}
)
"""The families of each kind of component, in the order in which they are shown."""

RECOMMENDATIONS: Mapping[str, str] = MappingProxyType(
    {
        "auto": "if sites may share summaries such as X'X",
        "empirical-bayes": "for small linear models, for which it is the usual default",
        "adaptive-gossip": "to gossip behind a screen of your choice",
    }
)
"""The methods to try first, as ``--algorithm`` takes them, and the purpose of each."""
RECOMMENDED = tuple(RECOMMENDATIONS)
"""The names of these methods. They are listed in this order within their families."""
_WITHOUT_DEFENCE = {
    "trace-norm": "central-fista central-ista central-pnopt central-sparsa dgsp dnsp frank-wolfe",
    "joint-sparse": "dirty",
    "mean-regularised": "dinuzzo",
    "mocha": "pmtl",
    "private-coordinate-descent": "collaborative dada",
    "bounded-pull": "cross-stitch relationship-network",
    "laplacian": "many-task-hierarchy",
    "diffusion": "exact-diffusion gradient-tracking pairwise-gossip",
    "dadmm": "extra nids pg-extra",
    "local-gossip": "gt-adam local-tracking",
    "mgda": "aligned-mtl cagrad mgda-ub nash-mtl upgrad",
    "uncertainty-weighted": "famo",
    "ifca": "clustered-fl",
}
DEFENDED_RELATIVES: Mapping[str, str] = MappingProxyType(
    {name: relative for relative, members in _WITHOUT_DEFENCE.items() for name in members.split()}
)
"""For each method that no screen fully defends, the closest one of its family that ``--screen auto`` defends."""
_WITH_SCREENED_VARIANT = (
    *("clustered", "dmtrl", "dsml", "hierarchical", "joint-sparse", "mean-regularised", "relationship", "rmtfl"),
    *("robust-mtl", "smtl", "trace-norm"),
)
_SELF_SCREENING = ("auto", "mixed-model", "empirical-bayes")


def is_recommended(kind: str, name: str) -> bool:
    """Return whether a component is one of the methods to try first."""
    return kind == "algorithm" and name in RECOMMENDED


def is_capped(algorithm: Mapping[str, Any]) -> bool:
    """Return whether a primal-dual method for one model has a cap on its duals, so that the ranks need not agree."""
    return algorithm.get("name") in ("dadmm", "pdmm") and algorithm.get("cap") not in (None, float("inf"))


def is_screened_variant(method: Mapping[str, Any]) -> bool:
    """Return whether a method's spec selects the variant of a penalty that has a built-in defence.

    That variant differs from the method in its paper.
    """
    return method.get("name") in _WITH_SCREENED_VARIANT and bool(method.get("screened"))


def format_method_name(method: Mapping[str, Any]) -> str:
    """Return the name of a run's method, followed by "(screened variant)" where that applies."""
    return f"{method.get('name', '')}{' (screened variant)' * is_screened_variant(method)}"


def format_screen_name(method: Mapping[str, Any], screen: str) -> str:
    """Return the display name of a run's screen. It is "built-in" for a self-screening method with ``average``."""
    has_builtin_screen = method.get("name") in _SELF_SCREENING and method.get("robust", True)
    return "built-in" if has_builtin_screen and screen == "average" else screen


def list_families(kind: str) -> list[Family]:
    """Return the families of a kind with their registered components, the recommended ones first.

    The list is empty for a kind without families.
    """
    if kind not in FAMILIES:
        return []

    def get_priority(name: str) -> int:
        return RECOMMENDED.index(name) if is_recommended(kind, name) else len(RECOMMENDED)

    remaining_names = sorted(list_component_names(kind), key=get_priority)
    filled_families = []
    for family in (*FAMILIES[kind], Family(_OTHERS, "from other packages", tuple(remaining_names))):
        if members := tuple(name for name in remaining_names if name in family.members):
            filled_families.append(family._replace(members=members))
            remaining_names = [name for name in remaining_names if name not in members]
    return filled_families


def get_family_name(kind: str, name: str) -> str:
    """Return the name of a component's family, which is "others" for a registered one of another package.

    The result is an empty string for an unknown name, or for a kind without families.
    """
    for family in FAMILIES.get(kind, ()):  # This comes first, to spare every rank reading all entry points.
        if name in family.members:
            return family.name
    return _OTHERS if kind in FAMILIES and name in list_component_names(kind) else ""


def name_graph(spec: Mapping[str, Any]) -> str:
    """Return the short name of a topology, which for a file is the name of that file."""
    return escape_controls(PurePath(str(spec.get("path") or spec.get("generator") or spec.get("name", ""))).name)
