"""Resuming a run that another release began. It goes on from its stored state under today's rules, and says so.

All of this happens before the first file is written, so a run that cannot go on keeps its folder as it was.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from math import isclose, isfinite
from typing import Any

from dmtl.core.errors import ResultsError
from dmtl.core.node import Node, NodeState
from dmtl.formats._run_files import ChosenFiles
from dmtl.formats.releases import is_other_release, name_release
from dmtl.planner.common.privacy_budget import has_epsilon
from dmtl.planner.plan import Plan
from dmtl.results.storage.files import read_config, read_events, read_logs
from dmtl.results.storage.sites import has_ended
from dmtl.runtime._site_secret import choose_noise_key
from dmtl.runtime.abilities import ONE_PROCESS
from dmtl.runtime.backend import Backend, Run
from dmtl.runtime.evaluation import Evaluation

Events = Sequence[Mapping[str, Any]]

_LOSS_TOLERANCE = 1e-3
"""The relative change of a loss that rounding, also in single precision, does not reach."""


class OtherRelease:
    """The checks of one process on the files of such a run. All methods are collective."""

    def __init__(self, files: ChosenFiles, plan: Plan, backend: Backend) -> None:
        self._files = files
        self._plan = plan
        self._backend = backend
        self.has_ended = self._holds_everywhere(self._has_final_states)
        """Whether all ranks have written their final states."""

    def is_finished(self) -> bool:
        """Return whether the run has ended, also by its stopping rule, and has been given no more rounds or seconds."""
        request = self._plan.request or self._plan.config
        if not self.has_ended or request.seconds:
            return False
        return self._holds_everywhere(lambda: request.rounds <= read_config(self._files.folder)["rounds"])

    def must_relay_again(self, last_round: int) -> bool:
        """Return whether states of an earlier format hold relayed records, which the rows give anew in a few rounds."""
        config = self._plan.config
        has_records = config.algorithm["name"] == "mixed-model" or bool(config.algorithm.get("sealed"))
        return has_records and not (self.has_ended or last_round >= config.rounds or has_epsilon(config.algorithm))

    def admit(self, round: int, load: Callable[[Node], NodeState], has_uneven_rounds: bool, run: Run) -> None:
        """Say that the run goes on from ``round`` under today's rules. Raise ResultsError if it cannot.

        ``load`` returns the saved state of a node.
        """
        plan, backend = self._plan, self._backend

        def count_changed_losses() -> int:
            logs = read_logs(self._files, with_outdated=True)
            count = 0
            for node in backend.nodes or map(plan.node, plan.held):  # Forked processes make their nodes later.
                rank = node.view.rank
                events = read_events(logs[rank])[0] if rank in logs else []
                if has_epsilon(plan.config.algorithm) and self._files.is_of_other_release:
                    self._check_budget(events, round)
                if round:
                    state = load(node)
                    if not (has_uneven_rounds or plan.config.curve_rows or rank in plan.byzantine):
                        count += _has_other_loss(node, state, events)
            return count

        has_other_losses = any(backend.gather_results(count_changed_losses)[1])
        if round >= plan.config.rounds:
            return
        version = self._files.latest_version
        start = "goes on from its stored state" if round else "starts again from round 0"
        texts = [
            f"{name_release(version if is_other_release(version) else None)} began this run, which {start} under "
            "today's rules, so its figures may differ."
        ]
        if has_other_losses:
            texts.append(
                "the losses differ from those that the run has recorded, as happens if its rows now get another "
                "scale. Its stored models are only a starting point, and may need more --rounds."
            )
        for text in texts:
            run.notify(text, warning=True, urgent=backend.first)

    def _check_budget(self, events: Events, round: int) -> None:
        """Raise ResultsError if a rank may have sent updates since ``round``. Other rules would not repeat them."""
        is_simulated = ONE_PROCESS in self._backend.list_unsupported_features(self._plan)
        has_public_noise = choose_noise_key(self._plan, is_simulated, True)[0] == b""
        last_events = [event for event in events if event["event"] in ("start", "stopped", "end")][-1:]
        has_halted = any(event["event"] != "start" and event.get("round") == round for event in last_events)
        if not (has_halted or (round and has_public_noise)):
            raise ResultsError(
                f"--resume {self._files.folder}: the run has an epsilon, and has saved no state of its last round. "
                f"To repeat the rounds since round {round} under today's rules would spend their privacy budget twice."
            )

    def _has_final_states(self) -> bool:
        ranks = [rank for ranks in self._backend.checkpoint_ranks for rank in ranks]
        return all(f"rank-{rank:04d}.npz" in self._files.results for rank in ranks) and has_ended(
            self._files.folder, ranks
        )

    def _holds_everywhere(self, condition: Callable[[], bool]) -> bool:
        return all(self._backend.gather_results(lambda: int(condition()))[1])


def _has_other_loss(node: Node, state: NodeState, events: Events) -> bool:
    """Return whether a state has another loss than its rank recorded. If its round has none, round 0 is compared."""
    losses = {event["round"]: event.get("loss") for event in events if event["event"] == "round"}
    if state.view.round not in losses:
        state = node.start()
    stored_loss = losses.get(state.view.round)
    if not (isinstance(stored_loss, float) and isfinite(stored_loss)):
        return False
    return not isclose(Evaluation([node], [state]).losses[0], stored_loss, rel_tol=_LOSS_TOLERANCE, abs_tol=1e-12)
