"""The demonstration of ./run_mpi.sh: eight runs, each of which changes one thing.

    mpirun -n 10 python benchmarks/suites/demonstration.py run      # without mpirun the ranks are simulated
    python benchmarks/suites/demonstration.py report

All runs share one MPI job, because starting ten processes takes longer than a run. Such a job must not be fault
tolerant: its ranks would leave after the first run.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, get_args

from dmtl.attacks.forge import Aim
from dmtl.core.errors import DmtlError
from dmtl.experiment.config import load
from dmtl.experiment.plan import plan
from dmtl.experiment.settings import gathered
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.local.backend import Local
from dmtl.runtime.mpi.backend import MpiBackend
from dmtl.runtime.mpi.world import is_rank, world
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner

if TYPE_CHECKING:
    from dmtl.results.report.reader import Run
    from dmtl.results.report.summary import RunReport

SETTINGS = Path(__file__).with_suffix(".toml")
ROUNDS = 600
"""The rounds of 'laplacian', which converges sooner but under attack would go on for long."""
FORGERIES = tuple(f"forge:aim={aim}" for aim in get_args(Aim))
"""The attacks that are made for 'auto'. The one that does most harm on these data is shown."""


class Step(NamedTuple):
    """A run, by what it changes in the one before it."""

    name: str
    change: Mapping[str, Any]
    opening: str
    """How its sentence begins. The run supplies all that can be said about the result."""


STEPS = (
    Step("1-alone", {"algorithm": "local"}, "When each state learns alone"),
    Step("2-together", {"algorithm": "laplacian"}, "When neighbours pull their models together"),
    Step("3-attacked", {"byzantine": "2", "attack": "sign-flip:3"}, "When two ranks send their models times -3"),
    Step("4-screened", {"screen": "trimmed-mean:b=2"}, "When each rank drops the two highest and lowest values"),
    Step("5-primal-dual", {"algorithm": "empirical-bayes", "screen": "average"}, "With the primal-dual method"),
    Step("6-auto", {"algorithm": "auto"}, "With auto, which exchanges summaries and no models"),
    Step("7-forged", {"attack": FORGERIES}, f"Under the worst of {len(FORGERIES)} ways to forge summaries"),
    Step("8-ring", {"topology": "ring"}, "With two neighbours in place of six"),
)


def run_steps(out: Path, seed: int, quiet: bool = False) -> None:
    """Run all steps, each into its folder; under mpirun all ranks call this together."""
    options: dict[str, Any] = {"config": str(SETTINGS), "seed": seed}
    for step in STEPS:
        if not quiet and (not is_rank() or world().rank == 0):
            print(f"demonstration: {step.name}", file=sys.stderr, flush=True)
        options |= step.change
        options["rounds"] = ROUNDS if options["algorithm"] == "laplacian" else None
        if isinstance(options.get("attack"), tuple):
            options["attack"] = find_worst_attack(options)
        settings = gathered(options | {"name": step.name, "out": str(out / step.name), "overwrite": True})
        backend = MpiBackend(True, settings) if is_rank() else Local()
        planned = (
            backend.plan_together(partial(load, settings)) if isinstance(backend, MpiBackend) else plan(load(settings))
        )
        Runner(planned, backend, files=RunFiles(planned), progress=False).run(judge=False)


def find_worst_attack(options: Mapping[str, Any]) -> str:
    """Return the attack that does most harm. MPI ranks share the trials, and each simulates the whole network."""
    attacks = options["attack"][world().rank :: world().size] if is_rank() else options["attack"]
    errors = {}
    for attack in attacks:
        planned = plan(load(gathered({**options, "attack": attack, "transport": "simulated"})))
        runner = Runner(planned, progress=False)
        outcome = runner.run(judge=False)
        numbers = Evaluation(runner.nodes, outcome.states).numbers
        errors[attack] = sum(one["test_rmse"] for rank, one in enumerate(numbers) if rank not in planned.byzantine)
    for part in world().allgather(errors) if is_rank() else ():
        errors |= part
    return str(max(options["attack"], key=errors.__getitem__))


def read_steps(out: Path) -> tuple[list[Run], list[RunReport], list[str]]:
    """Return the runs of all steps, their results and the warnings."""
    from dmtl.results.report.metrics import compare
    from dmtl.results.report.reader import read_run

    runs = [read_run(str(out / step.name)) for step in STEPS]
    return runs, *compare(runs)


def name_change(step: Step, run: Run) -> str:
    """Return what a step has changed, in a few words."""
    if "byzantine" in step.change:
        return f"{len(run.byzantine)} ranks {step.change['attack']}"
    if "attack" in step.change:
        return f"forge:aim={run.config['byzantine'][0]['attack']['aim']}"
    setting, value = next(iter(step.change.items()))
    return f"{'method' if setting == 'algorithm' else setting} {value.partition(':')[0]}"


def describe_steps(summaries: Sequence[RunReport]) -> Iterator[str]:
    """Yield a sentence on each step: what has become of the error, and of the attack."""
    from dmtl.results.report.formatting import number

    before = None
    for step, summary in zip(STEPS, summaries, strict=True):
        error = number(summary.error)
        if before is None:
            course = f"is {error}"
        elif error == number(before):
            course = f"stays at {error}"
        else:
            course = f"{'falls' if summary.error < before else 'rises'} to {error}"
        defence = f", and {summary.defence.sentence}" if summary.defence else ""
        yield f"{step.name.partition('-')[0]}. {step.opening}, the error {course}{defence}."
        before = summary.error


def print_report(out: Path) -> None:
    """Print one table and a sentence for each step, and write the page."""
    from dmtl.results.report._fitted import read_fitted
    from dmtl.results.report.formatting import fold_to_terminal, number
    from dmtl.results.report.page import write_page
    from dmtl.study.tables import aligned

    runs, summaries, warnings = read_steps(out)
    lines = [["step", "what changes", "screen", "the attack", "error", "gain"]]
    for step, run, summary in zip(STEPS, runs, summaries, strict=True):
        screen = "none" if summary.screen == "average" else summary.screen.partition(":")[0]
        verdict = summary.defence.verdict if summary.defence else "-"
        numbers = [number(summary.error), number(summary.gain, sign=True)]
        lines.append([step.name, name_change(step, run), screen, verdict, *numbers])
    print(f"\n{aligned(lines, 4)}\n")
    print("error: mean test RMSE of the honest ranks, about in percent of the product.")
    print("gain: by how much it is below that of the same ranks alone.\n")
    for sentence in describe_steps(summaries):
        print(fold_to_terminal(sentence, "   "), flush=True)
    for sentence in warnings:
        print(f"demonstration: warning: {sentence}", file=sys.stderr)
    fitted = read_fitted(runs, [summary.name for summary in summaries])
    print(f"\nThe report, with the trust on each edge: {write_page(runs, summaries, None, warnings, out, fitted)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=["run", "report"])
    parser.add_argument("--out", type=Path, default=Path("runs/demonstration"))
    parser.add_argument("--seed", type=int, default=0)
    given = parser.parse_args()
    try:
        if given.part == "run":
            run_steps(given.out, given.seed)
        else:
            print_report(given.out)
    except DmtlError as error:
        if str(error):  # Of several ranks with the same error, one has its text.
            print(f"demonstration: error: {error}", file=sys.stderr, flush=True)
        sys.exit(error.exit_code)


if __name__ == "__main__":
    main()
