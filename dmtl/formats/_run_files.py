"""Which files of a folder are those of its run: ``choose_files``, through which every reader goes.

Theory of operation
-------------------
Users copy the files of several hosts into one folder, and do so again after the next job. So a folder may mix *runs*,
and the *starts* of one run: its first, and one for each time that it has resumed.

From format 11 on, each first event of a rank and each member of an archive has a ``Stamp`` that names its run and its
start. For earlier formats both are inferred. Files of events are of one run if they have the same number in their names
and the same hashes, and if no rank has begun anew in two of them. An archive belongs with the events of its host,
unless it is older than these.

Of several runs, the one whose hash fits ``config.toml`` is chosen, and among equals the one that began last. Its
results are those of its latest start. Only a job that resumes needs the states of earlier starts.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from mmap import ACCESS_READ, mmap
from pathlib import Path
from typing import Annotated, NamedTuple

import msgspec

from dmtl._inputs.files import open_regular, read_text
from dmtl._inputs.text import list_some, visible
from dmtl.core.errors import DmtlError
from dmtl.formats._archives import Place, Stamp, list_folder, list_members, parse_name

__all__ = ["COPY_ADVICE", "LARGEST_EVENTS", "LONGEST_LINE", "ChosenFiles", "choose_files", "loss_marker"]

COPY_ADVICE = "copy the files of all hosts into one folder"
LONGEST_LINE = 2**24
"""The most bytes of one event."""
LARGEST_EVENTS = 2**33
"""The most bytes of the events of a host."""
_HASH_STORED_RUN = "dmtl.experiment._hashes:hash_stored_run"
"""It needs the planner's reader of settings, so it is found by its name, and only for a folder with several runs."""
_BEGINNING = re.compile(rb'"event": "(?:start|joined)"')
_RANK_FILE = re.compile(r"rank-(\d{4,9})(\..+)")
_Count = Annotated[int, msgspec.Meta(ge=0, lt=10**12)]


class _Start(msgspec.Struct):
    """The fields of a rank's first event that tell to which run and start it belongs."""

    event: str
    rank: _Count = 0
    stamp: str = ""
    run: str = ""
    """The hash of settings and inputs."""
    identity: str = ""
    """The hash of the inputs."""
    time: float = 0.0
    resumed: _Count | None = None
    start_number: _Count = 0
    """Runs of format 10 record it when they resume."""
    has_joined: bool = False
    """Whether the rank has entered a running job, which the next event says."""

    @property
    def order(self) -> tuple[int, bool, float, int]:
        """A key by which later starts sort behind earlier ones, whatever the clocks of the hosts if it has a number."""
        number = Stamp.parse(self.stamp).number or self.start_number
        return number, self.resumed is not None, self.time, self.resumed or 0


_DECODER = msgspec.json.Decoder(_Start)


class _EventFile(NamedTuple):
    path: Path
    rank: int
    """-1 if it has all ranks of a host."""
    number: int
    """The number of the run in its name; 0 for the file of one rank."""
    first: _Start | None


@dataclass
class _Run:
    """The files of events of one run."""

    first: _Start
    files: list[_EventFile] = field(default_factory=list)
    began: dict[int, float] = field(default_factory=dict)
    """When each rank has begun anew, in a run without stamps."""

    @property
    def number(self) -> int:
        return max((file.number for file in self.files), default=0)

    def may_have(self, file: _EventFile) -> bool:
        return not (file.number and self.number) or file.number == self.number


def loss_marker(run: int) -> str:
    """Return the name of the empty file by which a folder says that this run has lost a rank."""
    return f".lost.{run}"


def choose_files(folder: Path) -> ChosenFiles:
    """Return the files of the run in a folder; raise ResultsError if there is no such folder.

    It reads the first event of each file. All else is read when it is asked for.
    """
    paths = list_folder(folder)
    runs = _group_by_run(folder, [*_find_event_files(paths)])
    if len(runs) > 1:
        runs.sort(key=lambda run: (_fits_settings(folder, run.first), run.first.time, run.number))
    chosen = runs.pop() if runs else _Run(_Start("start"))
    return ChosenFiles(folder, paths, chosen, [file.path for run in runs for file in run.files])


class ChosenFiles:
    """The result of ``choose_files``."""

    def __init__(self, folder: Path, paths: list[Path], run: _Run, other_events: list[Path]) -> None:
        self.folder = folder
        self.events = {file.path: file.rank for file in sorted(run.files, key=lambda file: (file.rank < 0, file.path))}
        """The files of events, each with its rank: -1 for one of all ranks of a host."""
        self.other_events = other_events
        """Those of other runs."""
        self.fit_records = [path for path in paths if path.match("fit-*.json")]
        """The records of fits. Each entry in them names its model by a hash."""
        self._paths = paths
        self._run = run
        self._archives = {path: name for path in paths if (name := parse_name(path.name)) and name.kind == "tar"}
        self.number = run.number or max((name.run for name in self._archives.values()), default=0)
        """The number of the run's first start, which its files have in their names; 0 if there are none."""

    @cached_property
    def run_id(self) -> str:
        """The name of the run in its stamps; empty if it began in an earlier format, or has no files."""
        if any(file.first for file in self._run.files):
            return Stamp.parse(self._run.first.stamp).run
        places = (place for path in self._archives for place in list_members(path).values())
        return max(((place.written, place.stamp.run) for place in places), default=(0, ""))[1]

    @property
    def has_lost_rank(self) -> bool:
        """Whether ranks may have gone on without another one."""
        return (self.folder / loss_marker(self.number)).exists()

    @property
    def latest_stamp(self) -> Stamp:
        """The stamp of the latest start, which has only a number in earlier formats."""
        return Stamp.parse(self._latest.stamp)._replace(number=self._latest.order[0])

    @cached_property
    def outdated_ranks(self) -> list[int]:
        """The ranks whose events here are all from before the latest start."""
        return [rank for rank, starts in sorted(self._starts.items()) if not self._is_of_latest(starts[-1])]

    @property
    def members(self) -> Mapping[str, Place]:
        """The states and models of all starts, by name. Of equal names the newest counts."""
        return self._sorted_members[0]

    @cached_property
    def results(self) -> Mapping[str, Place]:
        """Those of the ``members`` that the latest start has written."""
        stamps = [place.stamp for place in self.members.values()]
        latest = max([Stamp.parse(self._latest.stamp), *stamps], key=lambda stamp: stamp.number)
        outdated = set(self.outdated_ranks)

        def is_current(name: str, place: Place) -> bool:
            if place.stamp.start:
                return place.stamp == latest
            rank = _parse_rank(name)
            if rank in outdated or rank not in self._starts:
                return rank not in outdated
            start = self._starts[rank][-1]
            if place.start < 0:  # The file of one rank is from format 1, or was unpacked together with its events.
                return start.resumed is None or (rank in self.events.values() and not self._run.number)
            return start.resumed is None or (not start.stamp and place.written >= int(start.time))

        return {name: place for name, place in self.members.items() if is_current(name, place)}

    @cached_property
    def models(self) -> dict[int, Place]:
        """The models of the latest start by rank, or if it has written none, those of the last start that has."""
        if current := _select_models(self.results):
            return current
        earlier = _select_models(self.members)
        stamp = max((place.stamp for place in earlier.values()), key=lambda stamp: stamp.number, default=Stamp())
        outdated = () if stamp.start else set(self.outdated_ranks)
        return {rank: place for rank, place in earlier.items() if place.stamp == stamp and rank not in outdated}

    def describe_other_runs(self) -> list[str]:
        """Return a warning if the folder has files of another run."""
        names = sorted(visible(path.name) for path in (*self.other_events, *self._sorted_members[1]))
        if not names:
            return []
        return [
            f"{self.folder} also has results of another run, which are left out: {list_some(names, 4)}. Collect the "
            f"files of each run in a folder of its own."
        ]

    def describe_outdated_models(self) -> list[str]:
        """Return a warning if models are from before the latest start."""
        if self.models and not _select_models(self.results):
            return [
                f"the models in {self.folder} are from before the run last resumed, because no rank has finished here "
                f"since."
            ]
        ranks = sorted(_select_models(self.members).keys() - self.models.keys())
        if not ranks:
            return []
        return [
            f"the models of {'rank' if len(ranks) == 1 else 'ranks'} {list_some(ranks, 4)} in {self.folder} are from "
            f"before the run last resumed, and are left out. If the hosts share no disk, {COPY_ADVICE}."
        ]

    @cached_property
    def _starts(self) -> dict[int, list[_Start]]:
        """The first events of each rank, the latest last."""
        starts = dict[int, list[_Start]]()
        for path, rank in self.events.items():
            for start in _read_starts(path, rank):
                starts.setdefault(start.rank, []).append(start)
        return {rank: sorted(own, key=lambda start: start.order) for rank, own in starts.items()}

    @cached_property
    def _latest(self) -> _Start:
        starts = (start for own in self._starts.values() for start in own if not start.has_joined)
        return max(starts, key=lambda start: start.order, default=self._run.first)

    def _is_of_latest(self, start: _Start) -> bool:
        latest = self._latest
        if start.has_joined and not start.stamp:
            return latest.resumed is None or start.time >= latest.time
        if start.stamp or latest.stamp:
            return start.stamp == latest.stamp
        if start.order[:2] != latest.order[:2]:
            return False
        if start.start_number or start.resumed == latest.resumed:
            return True
        # Ranks may resume from rounds of their own. Then the start counts as the one to which it is nearer in time.
        before = max((own.time for own in self._starts.get(latest.rank, ()) if own.time < latest.time), default=0.0)
        return start.time >= (before + latest.time) / 2

    @cached_property
    def _sorted_members(self) -> tuple[dict[str, Place], set[Path]]:
        """The ``members``, and the files that have members of other runs."""
        began = {file.path.name: file.first.time if file.first else 0.0 for file in self._run.files}
        other_names = {path.name for path in self.other_events}
        members = dict[str, Place]()
        others = set[Path]()
        for path in self._paths:
            if path.name.startswith("rank-") and path.suffix in (".npz", ".safetensors"):
                if f"{path.name.partition('.')[0]}.jsonl" in other_names:
                    others.add(path)
                else:
                    members[path.name] = Place(path)
        for path, parts in self._archives.items():
            events = f"{re.sub(r'-rank-[0-9]+$', '', parts.host)}.{parts.run}.jsonl"
            may_belong = parts.run == self.number and (events in began or not (self.run_id or events in other_names))
            for name, place in list_members(path).items():
                # A copy replaces the events of a host, and leaves the archives that the later run lacks.
                is_older = 0 < place.written < began.get(events, 0.0) - 2
                if place.stamp.run != self.run_id if place.stamp.run else is_older or not may_belong:
                    others.add(path)
                elif name not in members or _order_member(place) >= _order_member(members[name]):
                    members[name] = place
        return members, others


def _order_member(place: Place) -> tuple[int, int]:
    return place.stamp.number, place.written


def _parse_rank(name: str) -> int:
    match = _RANK_FILE.fullmatch(name)
    return int(match[1]) if match else -1


def _select_models(members: Mapping[str, Place]) -> dict[int, Place]:
    matches = ((_RANK_FILE.fullmatch(name), place) for name, place in members.items())
    return dict(sorted((int(match[1]), place) for match, place in matches if match and match[2] == ".safetensors"))


def _find_event_files(paths: Iterable[Path]) -> Iterator[_EventFile]:
    for path in paths:
        match = _RANK_FILE.fullmatch(path.name)
        name = parse_name(path.name)
        if match and match[2] == ".jsonl":
            rank = int(match[1])
            yield _EventFile(path, rank, 0, next(_read_starts(path, rank), None))
        elif name and name.kind == "jsonl":
            yield _EventFile(path, -1, name.run, next(_read_starts(path, -1), None))


def _read_starts(path: Path, rank: int) -> Iterator[_Start]:
    """Yield the first events in the file of a ``rank``, or of a host: -1. Damaged ones are left out."""
    last_starts = dict[int, _Start]()
    with (
        suppress(OSError, ValueError),
        open_regular(path, LARGEST_EVENTS) as file,
        mmap(file.fileno(), 0, access=ACCESS_READ) as content,
    ):
        end = 0
        while match := _BEGINNING.search(content, end):
            first = content.rfind(b"\n", 0, match.start()) + 1
            end = content.find(b"\n", match.end()) % (len(content) + 1)
            try:
                event = _DECODER.decode(content[first : min(end, first + LONGEST_LINE)])
            except (ValueError, RecursionError, msgspec.DecodeError):
                continue
            event.rank = event.rank if rank < 0 else rank
            if event.event == "start":
                last_starts[event.rank] = event
                yield event
            elif event.event == "joined" and event.rank in last_starts:
                last_starts[event.rank].has_joined = True


def _group_by_run(folder: Path, files: list[_EventFile]) -> list[_Run]:
    """Return the runs that have these files. Those with stamps come first, and then the others from the newest on."""
    stamped = dict[str, _Run]()
    fresh = []
    continued = []
    for file in files:
        if file.first and (run_id := Stamp.parse(file.first.stamp).run):
            stamped.setdefault(run_id, _Run(file.first)).files.append(file)
        elif file.first and file.first.resumed is None:
            fresh.append((file, file.first))
        else:
            continued.append((file, file.first or _Start("start")))
    inferred = list[_Run]()
    for file, first in sorted(fresh, key=lambda pair: -pair[1].time):
        starts = _read_starts(file.path, file.rank) if len(fresh) > 1 else ()
        began = {start.rank: start.time for start in starts if start.resumed is None}
        run = next((run for run in inferred if run.may_have(file) and _is_one_job(folder, run, first, began)), None)
        if run is None:
            inferred.append(run := _Run(first))
        run.files.append(file)
        run.began |= began
    for file, first in continued:  # A later release may have other hashes for the same run.
        alike = [run for run in stamped.values() if first.run in ("", run.first.run)]
        candidates = [run for run in (*alike, *inferred) if run.may_have(file)]
        run = max(candidates, key=lambda run: (run.first.run == first.run, run.first.time), default=None)
        if run is None:
            inferred.append(run := _Run(first))
        run.files.append(file)
    return [*stamped.values(), *inferred]


def _is_one_job(folder: Path, run: _Run, first: _Start, began: Mapping[int, float]) -> bool:
    """Return whether the ranks of a file without stamps may have begun together with those of a run."""
    if first.identity != run.first.identity or any(run.began.get(rank, time) != time for rank, time in began.items()):
        return False
    # Each host may read the same data from another path, which is part of its hash.
    return first.run == run.first.run or "\npath = " in _read_settings(folder)


def _fits_settings(folder: Path, start: _Start) -> bool:
    import tomllib
    from pkgutil import resolve_name

    with suppress(DmtlError, ValueError, RecursionError):
        return bool(start.run == resolve_name(_HASH_STORED_RUN)(tomllib.loads(_read_settings(folder)), start.identity))
    return False


def _read_settings(folder: Path) -> str:
    try:
        return read_text(folder / "config.toml", 2**20)
    except (OSError, ValueError):
        return ""
