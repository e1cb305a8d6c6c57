"""``dmtl check``: examines an experiment before it runs, from its graph to its traffic, memory and start-up.

Settings that ``dmtl run`` refuses without --force give a warning. Settings that cannot run at all are an error here
too.
"""

from __future__ import annotations

import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib.util import find_spec
from time import process_time
from typing import Any

import msgspec
import numpy as np

from dmtl._inputs.text import list_some
from dmtl.cli._batches import describe_batches
from dmtl.cli._conditions import condition_lines
from dmtl.cli._console import Line, json_of, print_json, print_sections
from dmtl.cli._costs import Share, host_lines, measure_all, memory_lines, share_lines, start_lines, traffic_lines
from dmtl.cli._diagnosis import fault_check
from dmtl.cli._disclosure import TITLE, read_site, run_lines, site_lines
from dmtl.cli._programs import ompi_info, output
from dmtl.cli._resilience import screen_lines
from dmtl.cli._rules import agreement_sections
from dmtl.cli.topology import describe_components, graph_lines
from dmtl.core._decision import Decision, Notice
from dmtl.core.errors import ConfigError
from dmtl.experiment._checked_run import hash_data, vary
from dmtl.experiment._defence.auto_screen import is_auto
from dmtl.experiment._defence.budget import list_open_budgets
from dmtl.experiment._defence.cut_warnings import warn_of_cuts
from dmtl.experiment.config import Config, load
from dmtl.experiment.plan import Plan, plan_for_runner
from dmtl.experiment.specs import describe
from dmtl.legacy.keys import in_check
from dmtl.network._cuts import find_parts
from dmtl.results.report.reader import spec_text
from dmtl.runtime._resources import count_cores
from dmtl.runtime.mpi.world import find_mpirun, launcher

__all__ = ["examine", "print_check"]

MOST_NAMES = 12
"""The maximum number of tasks, features or classes that are listed."""


def print_check(
    raw: Mapping[str, Any], as_json: bool, b: int | None = None, hosts: int = 1, import_seconds: float = 0.0
) -> None:
    """Print the report on the unvalidated settings ``raw``, under MPI on rank 0 only.

    Raise ConfigError if they cannot run.

    ``b`` is the number of Byzantine ranks next to each honest one, or None to take it from the settings. ``hosts`` is
    the number of machines. ``import_seconds`` is the processor time in which this process has imported the modules of a
    rank.
    """
    launch = launcher()
    start_time = process_time()
    config = load({**raw, "force": True})
    try:
        plan = _plan_as_run(config, launch.size if launch.size > 1 else 0, bool(raw.get("force")))
        if launch.rank:
            return
        hash_data(plan)  # Each rank reads and compares all data, and then makes its own task alone.
        start_up_lines = start_lines(
            import_seconds, process_time() - start_time, -(-plan.topology.size // hosts), count_cores()
        )
        sections = {**examine(plan, b, hosts), "start-up (estimate for machines like this one)": start_up_lines}
    except ConfigError:
        # One site's rows may be too few for a run of their own.
        if not (as_json or launch.rank) and (site := read_site(config)):
            print_sections({TITLE: site_lines(site, config)})
        raise
    site = read_site(config) if plan.pool.task_count == 1 else None
    if disclosure := site_lines(site, plan.config) if site else run_lines(plan):
        sections[TITLE] = disclosure
    if as_json:
        print_json(in_check({title: json_of(lines) for title, lines in sections.items()}))
    else:
        print_sections(sections)


def _plan_as_run(config: Config, ranks: int, is_forced: bool) -> Plan:
    """Return the plan under ``--force``, but with the screen's budget that the run would infer without it.

    By itself, ``--force`` keeps the default budget of a screen. ``is_forced`` says whether the user has given that
    option.
    """
    if config.byzantine and not (is_forced or is_auto(config)) and any(list_open_budgets(config.screen)):
        with suppress(ConfigError):
            unforced_plan = _plan_alone(msgspec.structs.replace(config, force=False), ranks)
            forced_plan = _plan_alone(msgspec.structs.replace(config, screen=unforced_plan.config.screen), ranks)
            return vary(forced_plan, notes=unforced_plan.notes, decisions=unforced_plan.decisions)
    return _plan_alone(config, ranks)


def _plan_alone(config: Config, ranks: int) -> Plan:
    """Return the plan of a run. The file of a single site is partitioned at random, even without a task column."""
    try:
        return plan_for_runner(config, ranks)
    except ConfigError:
        site = read_site(config)
        if not (site and site.undivided) or config.partition:
            raise
    return plan_for_runner(msgspec.structs.replace(config, partition={"name": "iid"}), ranks)


def examine(plan: Plan, b: int | None = None, hosts: int = 1) -> dict[str, list[Line]]:
    """Return the sections of the report by title. ``b`` and ``hosts`` have the same meaning as in ``print_check``."""
    shares = measure_all(plan)
    return {
        "run": _run_lines(plan, shares),
        "decisions": [_decision_line(decision) for decision in plan.decisions],
        "graph": [*graph_lines(plan.topology), *_honest_lines(plan)],
        "screen and Byzantine ranks": screen_lines(plan),
        **agreement_sections(plan, b),
        "traffic": [*traffic_lines(plan, shares), *(host_lines(plan, shares, hosts) if hosts > 1 else ())],
        "memory per rank (estimate, without Python and its libraries)": memory_lines(plan.pool, shares),
        "links and ranks": condition_lines(plan),
        "batches of tasks in one process": describe_batches(
            plan, sum(share.training * share.parameters for share in shares)
        ),
        "transport": _transport_lines(plan.topology.size),
    }


def _decision_line(decision: Decision) -> Line:
    """Return the line of a planner's decision. One that is among the notes or warnings appears only in the JSON."""
    value = decision.value
    text = "+".join(map(spec_text, value)) if decision.setting == "screen" else "none" if value is None else value
    record = {"value": value, "reason": decision.reason, "overruled": decision.overruled}
    return Line(decision.setting, record, f"{text}: {decision.reason}" if decision.notice is Notice.CHECK else "")


def _honest_lines(plan: Plan) -> list[Line]:
    """Return lines on whether the honest ranks are connected without the Byzantine ones."""
    if not plan.byzantine:
        return []
    components = find_parts(plan.topology.mixing.links, plan.byzantine)
    text = "yes" if components else "no rank is honest"
    if len(components) > 1:
        text = f"no: {describe_components(components, plan.topology.graph.is_directed())}"
    return [Line("honest_ranks_connected", len(components) == 1, text), Line("honest_components", components, "")]


def _run_lines(plan: Plan, shares: Sequence[Share]) -> list[Line]:
    """Return the first section of the report, with the run's components, data, rounds and warnings."""
    config = plan.config
    warnings = [warning.replace("forced: ", "refused without --force: ") for warning in plan.warnings]
    warnings += [*warn_of_cuts(plan), *plan.data_warnings()]
    if len({share.message for share in shares}) > 1:
        warnings.append("ranks differ in the shape of their messages and cannot exchange them. Use equal features.")
    keys = ("data", "partition", "shift", "features", "task", "algorithm")
    components = {key: getattr(config, key) for key in keys}
    absolute_spec = describe("algorithm", plan.absolute_method)
    return [
        Line("ranks", len(shares), str(len(shares))),
        *(Line(key, spec, str(spec["name"])) for key, spec in components.items() if spec),
        *([Line("notes", list(plan.notes), "\n".join(plan.notes))] if plan.notes else []),
        *(
            []
            if plan.absolute_method is plan.method
            else [Line("absolute_strengths", absolute_spec, spec_text(absolute_spec))]
        ),
        *_data_lines(plan, shares),
        *share_lines(shares),
        Line("rounds", config.rounds, f"at most {config.rounds}" if config.stop else str(config.rounds)),
        *([Line("stop", config.stop, config.stop)] if config.stop else []),
        Line("warnings", warnings, "\n".join(warnings) or "none"),
    ]


def _data_lines(plan: Plan, shares: Sequence[Share]) -> list[Line]:
    """Return lines on how the data were interpreted, with the features, the target and the task of each rank."""
    pool = plan.pool
    names = pool.features
    lines = [Line("features", list(names), list_some(names, MOST_NAMES))] if names else []
    if pool.notes:
        lines.append(Line("understood_as", list(pool.notes), "\n".join(pool.notes)))
    tasks = [_task_text(plan, rank, share) for rank, share in enumerate(shares)]
    omitted_count = len(tasks) - MOST_NAMES
    text = "\n".join(tasks[:MOST_NAMES]) + (f"\nand {omitted_count} more" if omitted_count > 0 else "")
    return [*lines, Line("tasks", tasks, text)] if pool.labels else lines


def _task_text(plan: Plan, rank: int, share: Share) -> str:
    """Return a text with the task of a rank, its number of rows, and the number of rows in each class."""
    pool = plan.pool
    classes, counts = np.unique(pool.y[plan.rows[rank]], return_counts=True) if pool.classes else ((), ())
    names = [pool.kinds[int(label)] if pool.kinds else f"{label:g}" for label in classes]
    class_counts = ", ".join(f"{count} {name}" for name, count in zip(names[:MOST_NAMES], counts, strict=False))
    return f"rank {rank}: {plan.label(rank)}, {share.rows} rows{f' ({class_counts})' if class_counts else ''}"


def _transport_lines(ranks: int) -> list[Line]:
    """Return lines on whether MPI is installed, without loading it, and on the command that starts the run."""
    is_installed = find_spec("mpi4py") is not None
    cores = count_cores()
    mpirun = find_mpirun()
    launcher_path = mpirun or shutil.which("srun")
    command = f"{'srun' if launcher_path and launcher_path.endswith('srun') else 'mpirun'} -n {ranks} dmtl run ..."
    version = output([mpirun, "--version"]) if mpirun else ""
    fault_finding = fault_check(version, ompi_info(mpirun, version))
    mpi4py_text = "installed; 'dmtl doctor' tests whether it can be loaded"
    if not is_installed:
        mpi4py_text = "not installed: pip install mpi4py; the simulator does not need it"
    core_warning = ", fewer than ranks: mpirun needs --oversubscribe" if cores < ranks else ""
    tolerance = f"{fault_finding.text}; without it, a dead rank ends the job, which can resume from checkpoints"
    return [
        Line("mpi4py", is_installed, mpi4py_text),
        Line(
            "launcher",
            launcher_path,
            launcher_path or "none: pip install 'dmtl[mpi]', or load your cluster's MPI module",
        ),
        Line("cores", cores, f"{cores}{core_warning}"),
        Line("start_with", command, f"{command}  (with the options of this check)"),
        Line("fault_tolerance", fault_finding.value, tolerance),
    ]
