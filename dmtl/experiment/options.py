"""The options that describe an experiment: of the commands, and after ``--dmtl`` of a script with its own loop."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import click

from dmtl.core.errors import ConfigError

__all__ = ["OPTIONS", "experiment", "parsed"]

F = TypeVar("F", bound=Callable[..., Any])

OPTIONS: dict[str, list[Callable[..., Any]]] = {
    "Data": [
        click.option("--data", metavar="PIECE", help="Data set; your own: file:PATH."),
        click.option("--tasks", metavar="LIST", help="Tasks of the data set to use, such as 0-7 or 0,3,5-9."),
        click.option(
            "--partition",
            metavar="PIECE",
            multiple=True,
            help="Partition of the data among ranks. Default: natural tasks, or iid. With an @ it is a --split.",
        ),
        click.option(
            "--test", metavar="SHARE", type=float, help="Share of each rank's rows for testing; 0: train on all."
        ),
        click.option(
            "--features", metavar="PIECE", help="Random features of a kernel. Default: the features of the data."
        ),
        click.option(
            "--standardise",
            type=click.Choice(["auto", "common", "own", "none"]),
            help="Scale of the features: common to all ranks or of each rank. Default: common; for 'local' own.",
        ),
        click.option(
            "--targets",
            type=click.Choice(["auto", "common", "own", "none"]),
            help="Scale on which numeric targets are learnt; errors keep their units. Default: as for the features.",
        ),
        click.option("--task", metavar="PIECE", help="Loss. Default: by the kind of targets."),
        click.option(
            "--held-out",
            metavar="SHARE",
            type=float,
            help="Share of the training rows on which models are judged. Default: 0.3 if a screen or method needs it.",
        ),
        click.option("--shift", metavar="PIECE", help="Shift of the features that differs between ranks."),
        click.option("--stream", type=int, metavar="ROWS", help="Learn online from so many new rows per round."),
    ],
    "Method": [
        click.option("--algorithm", metavar="PIECE", help="Method; dmtl list algorithms names all."),
        click.option(
            "--tune",
            metavar="[SETTING,...]",
            is_flag=False,
            flag_value="auto",
            help="Choose strength and l2 on held-out rows, or the named settings: l2, step_size=0.1:1.",
        ),
        click.option("--private", metavar="LAYERS", help="Layers that are not sent: head, or hidden2,head."),
        click.option("--start-from", metavar="RUN", help="Begin at the models of a finished run; the data may be new."),
    ],
    "Network": [
        click.option("--topology", metavar="PIECE", help="Graph; your own: file:PATH."),
        click.option("--weights", metavar="NAME", help="Mixing weights."),
        click.option("--time-varying", metavar="PIECE", help="Which links are active in each round. Default: all."),
        click.option("--ranks", type=int, help="Number of simulated ranks; under MPI, the number that is expected."),
        click.option("--compress", "compressor", metavar="PIECE", help="Lossy compression of messages."),
    ],
    "Byzantine ranks": [
        click.option(
            "--byzantine",
            metavar="COUNT|RANKS",
            help="Number of Byzantine ranks, placed at random, or their list: 3,7 (one rank: 3,).",
        ),
        click.option("--attack", metavar="PIECE", help="Attack on the messages of Byzantine ranks."),
        click.option("--poison", metavar="PIECE", help="Poisoning of the data of Byzantine ranks."),
        click.option(
            "--screen", metavar="PIECE[+PIECE]", help="Robust aggregation, or auto; pre-screens in front, joined by +."
        ),
        click.option("--force/--no-force", default=None, help="Run a screen beyond its capacity, with a warning."),
    ],
    "End of the run": [
        click.option("--rounds", type=int, help="Most communication rounds. Default: until the models have settled."),
        click.option(
            "--stop", metavar="GOAL", help="End at settled=0.1%, stalled=50, held_out_error=0.1 or gap=1e-6 (proven)."
        ),
        click.option(
            "--seconds", type=float, metavar="SECONDS", help="async: stop after this time; 0: after --rounds."
        ),
    ],
    "Results": [
        click.option("--out", metavar="DIR", help="Results go to this folder."),
        click.option("--name", metavar="NAME", help="Results go to runs/NAME-HASH."),
        click.option("--overwrite/--no-overwrite", default=None, help="Replace existing results."),
        click.option("--eval-every", type=int, metavar="ROUNDS", help="Rounds between evaluations."),
        click.option("--seed", type=int, help="Seed of all random numbers."),
        click.option("--dtype", type=click.Choice(["float64", "float32"]), help="Precision of models and messages."),
    ],
    "Links, late and lost ranks": [
        click.option("--link", metavar="SPEC", help="delay=SECONDS, jitter=SECONDS, drop=PROBABILITY, age=ROUNDS."),
        click.option(
            "--split",
            "splits",
            metavar="GROUPS@FIRST-END",
            multiple=True,
            help="Split the network for some rounds: 0-4|5-9@100-200.",
        ),
        click.option(
            "--join", "--late", metavar="RANK@ROUND", help="Ranks that join later: 3@100, or 5@any by 'dmtl rejoin'."
        ),
        click.option("--slow", metavar="RANK:TIMESx", help="Ranks that are slower: 3:10x."),
        click.option("--max-age", type=int, metavar="ROUNDS", help="async: ignore older messages; 0: no limit."),
        click.option("--pace", type=float, metavar="SECONDS", help="Minimum duration of a round."),
        click.option(
            "--on-failure", type=click.Choice(["abort", "continue"]), help="Whether the run ends when a rank has died."
        ),
        click.option(
            "--patience", type=float, metavar="SECONDS", help="Drop a neighbour that is silent so long; 0: never."
        ),
        click.option("--checkpoint-every", type=int, metavar="ROUNDS", help="Rounds between checkpoints."),
    ],
    "Processes": [
        click.option(
            "--transport",
            type=click.Choice(["auto", "sync", "async", "simulated", "simulated-async"]),
            help="auto: sync under mpirun, else simulated.",
        ),
        click.option(
            "--sums", type=click.Choice(["auto", "numpy"]), help="numpy: screens add up alike with and without numba."
        ),
        click.option(
            "--interface",
            metavar="DEVICE|NETWORK",
            help="Where ranks listen for those that return, and under 'dmtl launch': ib0, 10.1.0.0/16 or all. "
            "Default: loopback on one machine, else all.",
        ),
        click.option("--returns/--no-returns", default=None, help="Keep a port open for ranks that return."),
        click.option("--place/--no-place", default=None, help="Put neighbours in the graph on the same machine."),
        click.option(
            "--stall-warn", type=float, metavar="SECONDS", help="Warn when a rank has waited so long; 0: never."
        ),
        click.option("--timeline/--no-timeline", default=None, help="Note where time goes; see dmtl timeline."),
        click.option("--trace/--no-trace", default=None, help="Log every MPI message into the folder of the run."),
    ],
    "Settings from files": [
        click.option("--config", metavar="FILE", help="Read settings from a TOML file; options override it."),
        click.option(
            "--set",
            "assignments",
            metavar="KEY=VALUE",
            multiple=True,
            help="Override one setting, such as algorithm.step_size=0.1.",
        ),
        click.option("--trust-code", is_flag=True, help="Run code that a file of settings by somebody else names."),
    ],
}
"""the options of an experiment by subject, the first ones first"""


def experiment(function: F) -> F:
    """Add the options that describe an experiment to a command."""
    for option in reversed([option for options in OPTIONS.values() for option in options]):
        function = option(function)
    return function


def parsed(arguments: Sequence[str], where: str) -> dict[str, Any]:
    """Return the options among these arguments by their names; raise ConfigError for anything else."""
    try:
        found = click.command(where)(experiment(lambda **_: None)).make_context(where, [*arguments]).params
    except click.UsageError as error:
        raise ConfigError(f"after {where}: {error.format_message()} See 'dmtl run --help'.") from None
    return {key: value for key, value in found.items() if value not in (None, ()) and key != "trust_code"}
