"""The configuration of a run: one flat, validated description, from defaults < file < flags, the same on every rank."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import astuple, replace
from itertools import starmap
from typing import Any, Literal, TypeVar

import msgspec

from dmtl.core.errors import ConfigError, unknown
from dmtl.experiment.settings import DEFAULTS, PIECES, combine, overridden, read_file, spelled
from dmtl.experiment.specs import LARGEST, Spec
from dmtl.formats.settings import completed, numbered, without_additions
from dmtl.formats.table import FORMAT
from dmtl.network.conditions import parse_link
from dmtl.network.generators.common import MOST_RANKS

__all__ = ["OPEN_END", "ByzantineGroup", "Config", "combine", "digest", "identity", "load", "read_file", "to_toml"]

S = TypeVar("S", bound=msgspec.Struct)

_SPELLED = (*PIECES, "screen", "byzantine")
"""settings with several spellings"""
_HOUSEKEEPING = (
    *("name", "out", "overwrite", "transport", "ranks", "trace", "force", "place", "timeline"),
    *("checkpoint_every", "on_failure", "patience", "stall_warn", "slow", "pace", "format", "interface", "returns"),
)
"""settings that change no result of a run, and so not its identity"""
_TIMING = ("transport", "slow", "pace", "max_age")
"""settings that change results only if ranks are asynchronous"""
_MOST = {"seed": 2**63 - 1, "ranks": MOST_RANKS}
"""limits of single settings: the largest whole number of TOML, and that of all graphs"""
OPEN_END = 10**9
"""rounds of a run that the user's own loop ends"""
_AT_LEAST_0 = (
    *("rounds", "eval_every", "seed", "ranks", "stall_warn", "stream"),
    *("patience", "checkpoint_every", "pace", "max_age", "seconds"),
)


def _piece(key: str) -> Any:
    return msgspec.field(default_factory=lambda: {"name": DEFAULTS[key]})


class ByzantineGroup(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """A group of Byzantine ranks with the same attack and poison."""

    count: int = 0
    """number of ranks that are drawn by the seed, in addition to ``ranks``"""
    ranks: tuple[int, ...] = ()
    attack: Spec | None = None
    """replaces their messages; None: they send honest ones"""
    poison: Spec | None = None
    """falsifies their training data; None: they train on true data"""


class Config(msgspec.Struct, forbid_unknown_fields=True, frozen=True, kw_only=True):
    """The settings of one run. A piece may be given in any spelling, and is kept as a spec: its name and settings."""

    name: str = "run"
    data: Spec = _piece("data")
    task: Spec | None = None
    """loss; None: least-squares, logistic or softmax, by the data"""
    partition: Spec | None = None
    """division of the data among the ranks; None: natural if the data have several tasks, else iid"""
    tasks: str = ""
    """selected natural tasks, such as '0-7'; empty: all"""
    test: float = 0.3
    """share of each rank's groups used for testing"""
    held_out: float = 0.0
    """share of the training groups held out for tuning and for screens that judge by data; 0: 0.3 for such a screen"""
    standardise: Literal["auto", "common", "own", "none"] = "auto"
    """scale of the features: common to all ranks, each rank's own, or none; auto: own for 'local', else common"""
    shift: Spec | None = None
    """change of the features that differs between ranks; None: no change"""
    features: Spec | None = None
    """map of the features, the same on all ranks; None: the features of the data"""
    stream: int = 0
    """new training rows of a rank in each round, in the order of the data; 0: all rows in every round"""
    private: str = ""
    """layers of the task that are not shared, 'head' or 'hidden2,head'; empty: all parameters are shared"""
    topology: Spec = _piece("topology")
    weights: str = "auto"
    """mixing weights; auto: 'metropolis', or 'uniform' where links have a direction"""
    time_varying: Spec | None = None
    """active links of each round; None: all links in every round, unless the topology changes by itself"""
    algorithm: Spec = _piece("algorithm")
    compressor: Spec | None = None
    """compression of messages; None: they are sent exactly"""
    screen: list[Spec] = msgspec.field(default_factory=lambda: [{"name": "average"}])
    """pre-screens in order, then the screen; 'auto': gate-cap-anchor if ranks have different tasks, else cs-plus"""
    byzantine: list[ByzantineGroup] = []
    rounds: int = 0
    """most rounds of the method; 0: until the models have settled, or 300 where ranks cannot find that out"""
    stop: str = ""
    """goal at which the run ends before: 'settled=0.1%', 'stalled=50', 'gap=1e-6' or 'held_out_error=0.1'"""
    tune: str = ""
    """settings to choose on held-out rows: 'auto', 'l2' or 'strength=0.1:1:10'; empty: none"""
    start_from: str = ""
    """folder of a finished run whose models are the first ones of this run; empty: none"""
    eval_every: int = 0
    """rounds between evaluations; 0: about 50 evaluations in a run, or ever fewer where its length is not known"""
    seed: int = 0
    dtype: Literal["float64", "float32"] = "float64"
    ranks: int = 0
    """number of ranks; 0: that of the MPI job, or the number of tasks"""
    link: str = ""
    """delay and loss of messages: 'delay=0.05,jitter=0.02,drop=0.01,age=20'"""
    splits: tuple[str, ...] = ()
    """splits of the network into groups for some rounds: '0-4|5-9@100-200'"""
    join: str = ""
    """ranks that join later: '3@100'; '5@any': whenever 'dmtl rejoin' starts it"""
    slow: str = ""
    """ranks whose rounds take longer: '3:10x'"""
    pace: float = 0.0
    """least duration of a round in seconds; virtual seconds in the simulators"""
    max_age: int = 1000
    """age in rounds beyond which the last message of an asynchronous neighbour is ignored; 0: never"""
    seconds: float = 0.0
    """time limit of asynchronous ranks; 0: they stop after ``rounds`` only"""
    transport: Literal["auto", "sync", "async", "simulated", "simulated-async"] = "auto"
    """auto: sync where a launcher started this process, else simulated"""
    force: bool = False
    """run a screen without its guarantees, and mark the results"""
    on_failure: Literal["abort", "continue"] = "abort"
    """whether the other ranks abort or continue after an exception on one rank"""
    patience: float = 600.0
    """seconds without an answer after which the edge to a neighbour is given up; 0: never"""
    checkpoint_every: int = 0
    """rounds between checkpoints; 0: only when a signal ends the run"""
    out: str = ""
    """folder for the results; empty: runs/NAME-HASH"""
    overwrite: bool = False
    """whether to replace existing results"""
    stall_warn: float = 60.0
    """seconds after which a waiting rank names the neighbours it waits for; 0: never"""
    place: bool = False
    """whether neighbours in the graph are on the same machine, where it allows that"""
    timeline: bool = False
    """whether to note where the time of each rank goes"""
    trace: bool = False
    """whether to write every message to a file"""
    targets: Literal["auto", "common", "own", "none"] = "auto"
    """scale on which numeric targets are learnt; auto: as that of the features, but none for drawn data"""
    agreement: Literal["robust", "trusting"] = "robust"
    """whether a minority has a bounded say in step sizes, strengths, --tune and the length of a run"""
    own_vector: Literal["auto", "copy"] = "auto"
    """a rank's own part of an average of compressed messages; copy: always what its neighbours have of it"""
    format: int = FORMAT
    """that of the stored run from which the settings come; what they leave out is as it was in that format"""
    sums: Literal["auto", "numpy"] = "auto"
    """what adds up the distances of screens; auto: compiled loops on long vectors, where numba is installed"""
    interface: str = "auto"
    """where ranks listen for TCP: 'ib0', '10.1.0.0/16' or 'all'; auto: loopback on one machine, else all"""
    returns: bool = True
    """whether ranks may return to a job that outlives them, for which the others keep a port open"""
    preprocessing: Literal["robust", "plain"] = "robust"
    """plain, as in format 3: any rank may decide the scale of a rare feature, and --start-from matches no names"""

    def __post_init__(self) -> None:
        for key in _SPELLED:
            value = spelled(key, getattr(self, key))
            groups = key == "byzantine"
            msgspec.structs.force_setattr(self, key, [*starmap(_group, enumerate(value))] if groups else value)
        for key in _AT_LEAST_0:
            if not getattr(self, key) >= 0:
                raise ConfigError(f"{key} is {getattr(self, key)}. It must be at least 0.")
            if isinstance(getattr(self, key), int) and getattr(self, key) > (most := _MOST.get(key, LARGEST)):
                raise ConfigError(f"{key} is {getattr(self, key)}. It is at most {most:,}.")
        for key in ("test", "held_out"):
            if not 0 <= getattr(self, key) < 1:
                raise ConfigError(f"{key} is {getattr(self, key)}. It is a share, at least 0 and below 1.")
        if not self.name or "/" in self.name:
            raise ConfigError(f"name is {self.name!r}. It becomes a folder's name: at least one letter, no '/'.")

    @property
    def asynchronous(self) -> bool:
        """Whether ranks do not wait for each other's messages."""
        return self.transport in ("async", "simulated-async")

    @property
    def every(self) -> int:
        """Rounds between evaluations; 0: ever fewer."""
        return self.eval_every or (0 if self.stop else max(1, self.rounds // 50))


def load(raw: Mapping[str, Any]) -> Config:
    """Return validated settings, given in any spelling of ``settings``; raise ConfigError for the first mistake."""
    plain = overridden({}, numbered(raw))
    for key in plain:
        if key not in Config.__struct_fields__:
            raise unknown("setting", key, Config.__struct_fields__)
    if isinstance(scale := plain.get("standardise"), bool):
        plain["standardise"] = "own" if scale else "none"  # as written by earlier versions
    if plain["format"] < FORMAT:
        whole = {**DEFAULTS, "screen": "average", **plain}
        plain = completed({key: spelled(key, value) for key, value in whole.items()}, plain["format"])
    # Apart, because a conversion would copy specs and so lose their objects.
    pieces = {key: plain.pop(key) for key in _SPELLED if key in plain}
    return Config(**msgspec.structs.asdict(_converted(plain, Config, "")) | pieces)


def _converted(plain: Mapping[str, Any], kind: type[S], where: str) -> S:
    try:
        return msgspec.convert(plain, kind, strict=False)
    except msgspec.ValidationError as error:
        if isinstance(error.__cause__, ConfigError):
            raise error.__cause__ from None
        reason, _, place = str(error).replace("`", "").partition(" - at ")
        place = f"{where}{place.strip('$')}".strip(".")
        raise ConfigError(f"setting {place or 'file'}: {reason[0].lower()}{reason[1:]}.") from None


def _group(number: int, given: dict[str, Any]) -> ByzantineGroup:
    faults = {key: given.pop(key, None) for key in ("attack", "poison")}
    return msgspec.structs.replace(_converted(given, ByzantineGroup, f"byzantine[{number}]"), **faults)


def to_toml(config: Config) -> str:
    """Return the whole configuration as TOML, which ``load`` reads back."""
    import tomli_w

    plain = {"format": FORMAT} | msgspec.to_builtins(config) | {"format": FORMAT}  # the first line
    return tomli_w.dumps({key: _without_none(value) for key, value in plain.items() if value is not None})


def identity(config: Config) -> dict[str, Any]:
    """Return all settings that can change a result of a run."""
    plain = without_additions(msgspec.to_builtins(config))
    link = parse_link(config.link)
    plain["link"] = astuple(link if config.asynchronous else replace(link, delay=0.0, jitter=0.0))
    for key in {*_HOUSEKEEPING, *_TIMING} - set(_TIMING if config.asynchronous else ()):
        plain.pop(key, None)
    for key in ("compressor", "features", "private", "shift", "start_from", "stream", "tune"):
        if not plain[key]:  # so that runs without them keep the digest of earlier versions
            plain.pop(key)
    if plain["weights"] == "auto":  # the default of earlier versions, whose digests stay
        plain["weights"] = "metropolis"
    return plain


def digest(config: Config) -> str:
    """Return a hash of the settings that can change a result, as hexadecimal digits."""
    return hashlib.sha256(msgspec.json.encode(identity(config), order="deterministic")).hexdigest()


def _without_none(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_none(inner) for key, inner in value.items() if inner is not None}
    return [_without_none(inner) for inner in value] if isinstance(value, list | tuple) else value
