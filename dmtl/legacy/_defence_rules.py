"""The rules of the defence for settings of earlier formats, with which a stored study continues as it began.

These rules decide what ``--screen auto`` chooses. A format is a numbered version of a run's stored files, and each
class restores the rules that the next format changed.
"""

from __future__ import annotations

from collections.abc import Sequence

from dmtl.core.types import Method, Task
from dmtl.experiment._defence.auto_screen import JUDGING_SCREEN, DefenceRules, Judging
from dmtl.experiment._defence.bounds import count_byzantine_neighbours
from dmtl.experiment.config import Config
from dmtl.experiment.specs import Spec, find_builtin_method
from dmtl.experiment.stages.network import Network

__all__ = ["choose_defence_rules"]


class _Format18(DefenceRules):
    clips_only_models = False


class _Format17(_Format18):
    def has_tolerance(
        self, config: Config, method: Method, network: Network, tasks: Sequence[Task], is_neural: bool
    ) -> bool:
        return is_neural and getattr(method, "consensus", False)

    def clips_classifiers(self, method: Method) -> bool:
        return self.defends_equal_tasks and find_builtin_method(method) == "laplacian"


class _Format16(_Format17):
    defends_equal_tasks = False

    def has_tolerance(
        self, config: Config, method: Method, network: Network, tasks: Sequence[Task], is_neural: bool
    ) -> bool:
        return False


class _Format15(_Format16):
    def choose_clipping(self, network: Network, is_neural: bool) -> list[Spec]:
        from dmtl.legacy._gated_screens import choose_screen_for_graph  # New runs need not load it.

        return choose_screen_for_graph(network) if is_neural else []

    def choose_mixing(self, config: Config, method: Method, network: Network, tasks: Sequence[Task]) -> list[Spec]:
        return []


class _Format9(_Format15):
    yielding_options: tuple[str, ...] = ("tune",)
    protects_all_methods = False
    checks_payload = False
    honours_held_out = False
    solves_locally = False
    clips_neural_networks = False
    fixes_tuned_length = False


class _Format8(_Format9):
    is_blind = False

    def has_different_tasks(self, config: Config, has_natural_tasks: bool) -> bool:
        return has_natural_tasks

    def is_personalising_preferred(self, config: Config, tasks_differ: bool) -> bool:
        return tasks_differ

    def choose_fixed_screen(self, config: Config, method: Method) -> Spec | None:
        return None

    def choose_budget(self, network: Network) -> int:
        """Return the largest number of Byzantine neighbours that an honest rank really has, and at least 1."""
        return max(count_byzantine_neighbours(network.topology, network.byzantine).values(), default=1)

    def substitute_screen(self, name: str) -> str:
        return name


class _Format7(_Format8):
    yielding_options = ()

    def is_personalising_preferred(self, config: Config, tasks_differ: bool) -> bool:
        return False


class _Format6(_Format7):
    follows_method = False

    def list_candidates(
        self, config: Config, method: Method, network: Network, tasks_differ: bool, judging: Judging
    ) -> list[Spec]:
        """Return one screen: the average for a self-contained method, or else the validating screen or 'cs-plus'.

        The screen that validates models on held-out rows is chosen if the tasks differ and such validation is possible.
        """
        if method.self_contained:
            return [{"name": "average"}]
        if tasks_differ and judging is not Judging.IMPOSSIBLE:
            return [{"name": JUDGING_SCREEN}]
        return [{"name": "cs-plus", "b": self.choose_budget(network)}]


_EARLIER_RULES: dict[int, type[DefenceRules]] = {6: _Format6, 7: _Format7, 8: _Format8, 9: _Format9}
_EARLIER_RULES |= {15: _Format15, 16: _Format16, 17: _Format17, 18: _Format18}


def choose_defence_rules(format_version: int) -> DefenceRules:
    """Return the defence rules for settings of this format version."""
    return next((rules for last, rules in _EARLIER_RULES.items() if format_version <= last), DefenceRules)()
