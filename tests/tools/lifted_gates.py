"""Lift one gate at a time, and say which tests notice: python -m tests.tools.lifted_gates [PATTERN]

A gate is a comparison with a constant ``FIRST_FORMAT_WITH_...`` or ``LAST_FORMAT_WITH_...`` of
``dmtl/formats/table.py``. It is lifted when the constant says that all formats have the present behaviour. PATTERN
selects constants by their names.

Only the tests that aim at a gate run: its cases in ``tests/releases/store_gated.py``, and those that ``TESTS`` names.
They must first pass with all gates in place. A gate is then lifted in a forked process, so no file changes, and a test
that starts a new interpreter cannot notice it. A constant with several comparisons counts as noticed if one of them is.

The exit code is 1 if a test fails with all gates in place, or if no test notices some gate.
"""

from __future__ import annotations

import argparse
import importlib
import os
import re
import sys
import traceback
from pathlib import Path

import pytest

from dmtl.formats import table

FOLDER = Path(__file__).resolve().parents[1]
GATES = {
    constant.removeprefix("FIRST_FORMAT_WITH_"): constant for constant in vars(table) if "_FORMAT_WITH_" in constant
}
STORED = "releases/test_gated.py"
CORRECTION = "releases/test_corrections.py::test_a_correction_is_named_until_the_format_that_has_it"
TESTS = {
    "AWAITED_NEWS": f"{CORRECTION}[old messages0]",
    "BOUNDED_FITS": (
        "algorithms/mixed_model/test_sample.py::test_earlier_runs_and_those_that_ask_for_it_keep_all_tasks[settings0]"
    ),
    "BOUNDED_SLOPES": f"{CORRECTION}[extreme slopes]",
    "CHECKED_PRIVACY": (
        "contracts/test_privacy.py::test_a_leak_is_refused_and_a_forced_or_stored_run_says_that_it_is_not_private"
    ),
    "CLASS_ECHO": f"{CORRECTION}[unlike neighbours]",
    "COMPLEMENTS": (
        "network/test_dense_regular_graphs.py::test_a_stored_run_keeps_the_graph_on_which_a_new_run_gives_up"
    ),
    "FULL_FORWARDING": f"{CORRECTION}[each component]",
    "INHERITED_RULES": "releases/test_corrections.py::test_a_stored_subclass_needs_no_arrays_that_its_checkpoints_lack",
    "JOINED_LISTS": "study/test_labels.py::test_a_stored_study_keeps_what_its_format_meant_by_two_lists",
    "KEPT_VOTES": f"{CORRECTION}[Distrusted neighbours]",
    "LASTING_PULL": "experiment/test_auto_step_size.py::test_the_settings_of_earlier_releases_take_no_vote",
    "LAST_FORMAT_WITH_GATE": (
        "experiment/test_neural_screen.py::test_a_loop_keeps_what_single_ranks_have_learnt_and_its_stored_screen"
    ),
    "LIMITED_WEIGHTS": "results/test_pooled_errors.py::test_a_fit_of_format_4_keeps_the_figures_of_all_rows",
    "LIMITED_WORK": f"{CORRECTION}[kept pushing]",
    "MOVING_LEVELS": f"{CORRECTION}[its recent targets]",
    "NUMBERED_LOOPS": f"{STORED}::test_the_starts_of_a_loop_are_ordered_by_time_until_they_are_numbered",
    "RENEWED_SCALES": (
        "algorithms/empirical_bayes/test_side_gossip.py"
        "::test_only_new_runs_of_large_classifiers_that_trust_the_majority_gossip"
    ),
    "REUSED_FORGERIES": f"{STORED}::test_a_forgery_is_offered_to_the_complete_rows_only_from_format_14_on",
    "REVISED_SCALES": f"{CORRECTION}[The prior now weighs]",
    "SCALED_GROUPS": f"{CORRECTION}[in few slopes]",
    "SORTED_ENDS": "network/test_given_graphs.py::test_an_earlier_format_keeps_its_digests",
    "STATED_TARGETS": "data/test_stated_loss.py::test_a_setting_of_the_file_and_an_earlier_format_keep_their_classes",
    "SUPPORTED_FORCES": f"{CORRECTION}[Large sites]",
    "TASK_DIGESTS": f"{STORED}::test_every_process_of_format_2_can_hash_all_generated_rows",
    "TRUST": f"{STORED}::test_distrust_of_the_majority_is_a_choice_only_from_format_7_on",
    "T_TESTS": "releases/test_stored.py::test_a_stored_study_keeps_the_stars_of_its_format",
    "WEIGHED_NOISE": f"{CORRECTION}[gross misfit]",
    "WHOLE_LIES": f"{CORRECTION}[whole attack]",
}
"""A test below tests/ for each gate that has no stored case."""


def list_tests(gate: str) -> list[str]:
    """Return the tests that aim at a gate, as pytest names them below tests/."""
    from tests.releases.store_gated import RUNS, STUDIES  # numpy must not load before the threads are limited.

    functions = {"test_a_run_repeats_and_resumes": RUNS, "test_a_study_computes_its_lost_runs_again": STUDIES}
    stored = [
        f"{STORED}::{function}[{name}]"
        for function, cases in functions.items()
        for name, case in cases.items()
        if case.gate == gate
    ]
    return [*stored, TESTS[gate]] if gate in TESTS else stored


def lift(constant: str) -> None:
    """Give all formats the present behaviour, in the table and in each module that has imported the constant."""
    # A LAST_FORMAT_ constant is the format that a state without a number follows.
    number = 1 if constant.startswith("FIRST") else table.FORMAT
    for name, module in [*sys.modules.items()]:
        if name.startswith("dmtl.") and constant in vars(module):
            setattr(module, constant, number)
    # Only the table of corrections reads the constants while it is imported.
    importlib.reload(importlib.import_module("dmtl.results.earlier.corrections"))


class Lifting:
    """A plug-in of pytest that runs the collected tests with the gates in place, and then without each of them."""

    def __init__(self, gates: list[str]) -> None:
        self.gates = gates
        self.noticed_gates: list[str] = []
        self.failures: dict[str, str] = {}

    def pytest_runtestloop(self, session: pytest.Session) -> bool | None:
        if session.testsfailed:
            return None  # pytest reports the errors of the collection.
        session.config.pluginmanager.unregister(name="terminalreporter")
        for gate in self.gates:
            names = {f"tests/{name}" for name in list_tests(gate)}
            items = [item for item in session.items if names & {item.nodeid, item.nodeid.partition("[")[0]}]
            if failures := self.find_failures(items):
                print(f"{gate}: FAILS with all gates in place", *failures.values(), sep="\n", flush=True)
            elif self.is_noticed(gate, items):
                self.noticed_gates.append(gate)
        return True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self.failures[report.nodeid] = report.longreprtext

    def find_failures(self, items: list[pytest.Item]) -> dict[str, str]:
        """Run the tests, and return the report of each one that fails."""
        self.failures = {}
        for item, next_item in zip(items, [*items[1:], None], strict=False):
            item.ihook.pytest_runtest_protocol(item=item, nextitem=next_item)
        return self.failures

    def is_noticed(self, gate: str, items: list[pytest.Item]) -> bool:
        """Run the tests in a forked process that lifts the gate, print those that fail, and return whether any does."""
        if process := os.fork():
            return os.waitpid(process, 0)[1] == 0
        try:
            lift(GATES[gate])
            failures = self.find_failures(items)
            print(f"{gate}: {', '.join(failures) or f'NOT NOTICED by {len(items)} tests'}", flush=True)
            os._exit(0 if failures else 1)
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(1)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pattern", nargs="?", default="")
    pattern = parser.parse_args().pattern
    gates = [gate for gate, constant in GATES.items() if re.search(pattern, constant)]
    if not gates:
        parser.error(f"no constant matches {pattern!r}. Give a part of a name, such as CHOSEN_RHO.")
    os.environ |= dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")
    files = {str(FOLDER / name.partition("::")[0]) for gate in gates for name in list_tests(gate)}
    lifting = Lifting(gates)
    if files:
        pytest.main(["-qq", "--tb=short", "-p", "no:cacheprovider", *sorted(files)], plugins=[lifting])
    missed_gates = [gate for gate in gates if gate not in lifting.noticed_gates]
    print(f"A test notices {len(lifting.noticed_gates)} of {len(gates)} gates.", *missed_gates)
    return int(bool(missed_gates))


if __name__ == "__main__":
    sys.exit(main())
