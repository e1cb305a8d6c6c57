"""The part of a study that acts within a loop's processes: it overrides ``join``, and collects what each rank logs."""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from dmtl.core.errors import ConfigError, DivergedError, DmtlError
from dmtl.inputs.kinds import Kind, tag_sentence
from dmtl.inputs.places import describe_user_frames
from dmtl.peer.join import LOCAL
from dmtl.peer.peer import Peer, summarise_loop
from dmtl.peer.supervision import supervise
from dmtl.planner.stages.network import build_network
from dmtl.results.scores.logged import GAIN, choose_score
from dmtl.results.storage.folder import to_json_value
from dmtl.runtime.observers import RunWarning
from dmtl.settings.config import parse_config
from dmtl.study._comparison import Outline, describe_capacity, outline_config
from dmtl.study._metrics import hash_graph
from dmtl.study._references import fill_screen_budgets, has_unset_budget
from dmtl.study._single_run import Done, describe_weakness

_TAKEN_NAMES = ("task", "node", "byzantine", "rounds", "seed", "folder", "beyond_guarantee", GAIN)
_TAKEN_PREFIXES = ("alone_", "method_")
"""A logged metric gets the prefix "logged_" if the results of a study use its name or its prefix."""
_OUTLINED_SETTINGS = ("screen", "topology", "ranks", "weights", "compressor")
_OUTLINED_OWNERS = ("screen", "pre-screen", "byzantine", "attack")
_STALE_SCORE = "a rank logged its score before its last exchange. To score the final model, log after the 'with' block."
_NO_EXCHANGE = "no rank has exchanged its model, so the network had no effect. Call peer.average or peer.optimizer."


@dataclass
class Order:
    """The ``Supervisor`` of one run."""

    settings: Mapping[str, Any]
    """The settings that replace those of ``join``."""
    omitted_keys: list[str]
    """The settings that the run must not have."""
    method: Any
    ranks: int
    process_rank: int | None = None
    """The MPI rank of this process, or None if it has all ranks."""
    peers: dict[int, Peer] = field(default_factory=dict)
    """The peers of this process, by rank."""
    run_warnings: list[str] = field(default_factory=list)

    def adjust_settings(self, settings: dict[str, Any]) -> dict[str, Any]:
        """Return the settings of ``join`` with those of the study in their place, and with the screen's budget."""
        if settings.get("byzantine") and "byzantine" not in self.settings and self.method != LOCAL:
            raise ConfigError("the loop names Byzantine ranks, and the study does not. Give the study --byzantine.")
        settings = {key: value for key, value in settings.items() if key not in self.omitted_keys} | {**self.settings}
        if settings.get("force") and has_unset_budget(settings):
            return fill_screen_budgets(settings, build_network(parse_config(settings), self.ranks))
        return settings

    def add_peer(self, peer: Peer) -> None:
        """Keep a peer for its results, or raise ConfigError unless it is the only one of its rank."""
        if peer.size != self.ranks or self.process_rank not in (None, peer.rank):
            raise ConfigError("the loop starts ranks itself. In a study it calls dmtl.join, and not dmtl.spawn.")
        if self.peers.setdefault(peer.rank, peer) is not peer:
            raise ConfigError("a rank has called dmtl.join twice. In a study, each rank joins once.")

    @contextmanager
    def carry_out(self) -> Iterator[None]:
        """Supervise the loops within a ``with`` block. The warnings of dmtl are collected, and others are shown."""
        show_warning = warnings.showwarning

        def collect(message: Warning | str, category: type[Warning], *details: Any, **options: Any) -> None:
            if isinstance(message, RunWarning):
                self.run_warnings.append(message.args[0])
            else:
                show_warning(message, category, *details, **options)

        with supervise(self), warnings.catch_warnings():
            warnings.simplefilter("always", RunWarning)
            warnings.showwarning = collect
            yield

    def describe_rank(self, rank: int) -> Done:
        """Return the results of a rank whose loop has ended, with one row of the values that it has logged last."""
        if rank not in self.peers:
            raise ConfigError("a rank has ended without calling dmtl.join. Call it on every rank.")
        summary = summarise_loop(self.peers[rank])
        loop = summary.loop
        plan = summary.plan
        is_byzantine = bool(plan and rank in plan.byzantine)
        if not (loop.metrics or is_byzantine):
            raise ConfigError("a rank has logged no score. End the loop on every rank with peer.log(test_error=...).")
        facts = {"rank": rank, "task": f"rank {rank}", "byzantine": is_byzantine, "rounds": summary.exchanges}
        metrics = {_name_metric(name): value for name, value in loop.metrics.items()}
        run = Done("", [to_json_value(facts | metrics | {"bytes": loop.bytes_sent})], "", self.run_warnings, "")
        if not plan:
            return run if summary.is_alone else run._replace(warnings=[*run.warnings, _NO_EXCHANGE])
        if not is_byzantine and loop.logged_at.get(choose_score(loop.metrics), summary.exchanges) < summary.exchanges:
            run = run._replace(warnings=[*run.warnings, _STALE_SCORE])
        return run._replace(
            weakness=describe_weakness(plan),
            following=[loop.following] if loop.following and not is_byzantine else [],
            taken=_select_network(outline_config(plan.config), summary.method),
            graph=hash_graph(plan),
            capacity=describe_capacity(plan),
        )


def _name_metric(name: str) -> str:
    return f"logged_{name}" if name in _TAKEN_NAMES or name.startswith(_TAKEN_PREFIXES) else name


def _select_network(outline: Outline, method: str) -> Outline:
    """Return the outline of a loop's run without the placeholders for its data, model and training."""
    settings = {name: outline[""][name] for name in _OUTLINED_SETTINGS if name in outline[""]}
    components = {owner: part for owner, part in outline.items() if owner.startswith(_OUTLINED_OWNERS)}
    return {"": settings | {"algorithm": method}, **components}


def explain_error(error: BaseException) -> str:
    """Return the reason why a loop that has raised an error has no results."""
    if isinstance(error, DivergedError):
        return tag_sentence(Kind.DIVERGED, f"diverged: {error}")
    if isinstance(error, DmtlError):
        return str(error)
    return f"{type(error).__name__}: {error}{describe_user_frames(error)}"
