"""The command-line options of an experiment, for dmtl's commands and after ``--dmtl`` in a user's own script."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, TypeVar

import click

from dmtl.core.errors import ConfigError

F = TypeVar("F", bound=Callable[..., Any])

SYNONYMS = {
    f"--{synonym}": f"--{option}"
    for option, synonyms in {
        "screen": "aggregator aggregation defence defense",
        "ranks": "nodes clients workers agents num-nodes num-clients",
        "step-size": "lr learning-rate",
        "algorithm": "method algo",
        "topology": "graph",
        "data": "dataset",
        "rounds": "iterations",
        "byzantine": "attackers num-byzantine",
        "loss": "model",
        "out": "output",
        "compress": "compression compressor",
        "standardise": "standardize",
        "personalise": "personalize",
        "no-personalise": "no-personalize",
    }.items()
    for synonym in synonyms.split()
} | {"-n": "--ranks", "-o": "--out"}
"""For each option name that other programs use, the equivalent option of dmtl."""

OPTIONS: dict[str, list[Callable[..., Any]]] = {
    "Data": [
        click.option(
            "--data",
            metavar="DATA",
            help="A data set: synthetic, digits, or with tasks of its own exam, produc, watch and others in 'dmtl list "
            "data'. Or your own table, or a folder with a file for each task; 'dmtl show file' has their settings, as "
            "in table.csv,target=COLUMN,task=COLUMN. Default: synthetic.",
        ),
        click.option(
            "--target",
            metavar="COLUMN",
            help="The column of your table to predict; --task COLUMN names that of the tasks. As in 'dmtl fit', text "
            "columns are then categories, and gaps are filled.",
        ),
        click.option(
            "--task-column", metavar="COLUMN", help="The column of tasks, if --task would take its name for a loss."
        ),
        click.option("--drop", metavar="COLUMNS", multiple=True, help="Columns that are no features: a,b or a+b."),
        click.option("--categories", metavar="COLUMNS", multiple=True, help="Columns whose numbers are categories."),
        click.option("--exposure", metavar="COLUMN", help="Time or size over which each count was taken."),
        click.option("--trials", metavar="COLUMN", help="Number of trials whose successes the target counts."),
        click.option("--row-weights", metavar="COLUMN", help="The weight of each row. Default: 1."),
        click.option(
            "--tasks",
            metavar="LIST",
            help="Use only these tasks, each as one rank: 0-7, 0,3,5-9 or north,south. Default: all.",
        ),
        click.option(
            "--partition",
            metavar="PARTITION",
            multiple=True,
            help="How rows are divided among ranks: iid, dirichlet:alpha=0.5 or shards. Default: a rank for each task, "
            "or iid if the data have no tasks. With an @ it is a --split.",
        ),
        click.option(
            "--test",
            metavar="SHARE",
            type=float,
            help="Share of each rank's rows that is kept for testing; 0 trains on all. Default: 0.3.",
        ),
        click.option(
            "--test-set",
            type=click.Choice(["own", "common"]),
            help="Score each rank on its own test rows, or on the common test set of all ranks. Default: own.",
        ),
        click.option(
            "--features",
            metavar="MAP",
            help="Map of the features, for nonlinear models; see 'dmtl list features'. Default: none.",
        ),
        click.option(
            "--standardise",
            type=click.Choice(["auto", "common", "pooled", "own", "none"]),
            help="Scale of the features: common to all ranks by medians, pooled over all rows, which trusts every "
            "rank, or each rank's own. Default: common; for 'local' own.",
        ),
        click.option(
            "--targets",
            type=click.Choice(["auto", "common", "own", "none"]),
            help="Scale on which numeric targets are learnt; errors keep their units. Default: as for the features. "
            "The target column is named by --target.",
        ),
        click.option(
            "--loss",
            "--task",
            "task",
            metavar="LOSS",
            help="Loss and kind of model, such as hinge, poisson or mlp; see 'dmtl list losses'. Default: "
            "least-squares for numbers, logistic for two classes, softmax for more.",
        ),
        click.option(
            "--held-out",
            metavar="SHARE",
            type=float,
            help="Share of the training rows on which models are judged. Default: 0.3 if a screen or method needs it.",
        ),
        click.option(
            "--shift", metavar="SHIFT", help="Change the features differently on each rank. Default: no change."
        ),
        click.option(
            "--stream",
            type=int,
            metavar="[ROWS]",
            is_flag=False,
            flag_value=1,
            help="Learn online, from one new row a round, or from so many.",
        ),
    ],
    "Method": [
        click.option(
            "--algorithm",
            metavar="METHOD",
            help="Method; see 'dmtl list algorithms'. Default: a defended one that suits the data, mostly "
            "empirical-bayes. The words gossip and primal-dual choose among methods of that kind. auto may also share "
            "summaries such as X'X, diffusion trains one model for all tasks, and local learns alone.",
        ),
        click.option(
            "--step-size", metavar="SIZE", help="Step size of a gradient method; also --lr. Default: from the data."
        ),
        click.option(
            "--lr-decay",
            metavar="FACTOR",
            help="Multiply the step size by this in each round, as --lr '0.1*0.99^t' does.",
        ),
        click.option(
            "--local-steps",
            type=int,
            metavar="STEPS",
            help="Gradient steps in a round of a method such as fedavg-gossip.",
        ),
        click.option(
            "--tune",
            metavar="[SETTING,...]",
            is_flag=False,
            flag_value="auto",
            help="Choose strength and l2 by validation error, or the named settings: auto,step_size or l2=0.1:1.",
        ),
        click.option(
            "--tune-folds", type=int, metavar="K", help="Folds of --tune; 1 is one split. Default: 5 for penalties."
        ),
        click.option(
            "--private", metavar="LAYERS", help="Layers that are not sent: head, or hidden2,head. Default: none."
        ),
        click.option(
            "--personalise/--no-personalise",
            default=None,
            help="Finish by weighing the neighbours' models against learning alone, on each rank's own rows. Default: "
            "with --screen auto, for linear tasks, except equal tasks of classes.",
        ),
        click.option("--start-from", metavar="RUN", help="Begin at the models of a finished run; the data may be new."),
    ],
    "Network": [
        click.option(
            "--topology",
            metavar="GRAPH",
            help="Which ranks are neighbours: complete, random-regular, erdos-renyi, torus, star, another from 'dmtl "
            "list topologies', or file:PATH. Default: 2 log2(ranks) random neighbours; all up to seven ranks.",
        ),
        click.option(
            "--weights",
            metavar="NAME",
            help="Weights of the neighbours in an average. Default: metropolis, or uniform on a directed graph.",
        ),
        click.option("--time-varying", metavar="SCHEDULE", help="Which links are active in each round. Default: all."),
        click.option(
            "--ranks",
            type=int,
            help="Number of ranks. If the data have more tasks, a run takes the first ones. Default: one for each "
            "task, or for each MPI process; otherwise 8.",
        ),
        click.option(
            "--compress", "compressor", metavar="COMPRESSOR", help="Compress messages. Default: exact messages."
        ),
    ],
    "Byzantine ranks": [
        click.option(
            "--byzantine",
            metavar="COUNT|SHARE|RANKS",
            help="Make ranks misbehave, to test a method: 2 or 20% at random, 20%@hubs with the most neighbours, "
            "20%@cut where they cut the graph worst, these ranks: 3,7 (one rank: 3,), or these tasks: "
            "Birr,Dublin. Default: none.",
        ),
        click.option(
            "--attack",
            metavar="ATTACK",
            help="What the ranks of --byzantine do: sign-flip, alie, ipm, gaussian, label-flip, another from 'dmtl "
            "list attacks', or FILE.py:FUNCTION. Default: sign-flip, or forge against methods that sign their "
            "messages, such as auto.",
        ),
        click.option("--poison", metavar="POISON", help="How their data are falsified; see 'dmtl list poisons'."),
        click.option(
            "--screen",
            metavar="SCREEN[+SCREEN]",
            help="Robust aggregation of the neighbours' models: auto, median, trimmed-mean, krum, cs-plus, or another "
            "from 'dmtl list screens'; pre-screens go in front, as in nnm+median. The number of Byzantine neighbours "
            "to withstand follows from --byzantine, unless you give b or f, as in krum:f=2. "
            "Default: a defence, unless you name a method that has none of its own.",
        ),
        click.option(
            "--force/--no-force",
            default=None,
            help="Run a screen beyond its guarantees, with a warning. With --resume, accept lost states or new code.",
        ),
        click.option("--baseline/--no-baseline", default=None, help="Compare with learning alone. Default: yes."),
        click.option(
            "--twin/--no-twin",
            default=None,
            help="Measure an attack against the same run without it, which doubles the work. Default: yes.",
        ),
    ],
    "End of the run": [
        click.option(
            "--rounds",
            type=int,
            help="Most communication rounds. Default: until convergence, or at least 300 where ranks cannot detect it.",
        ),
        click.option(
            "--stop", metavar="GOAL", help="End at settled=0.1%, stalled=50, held_out_rmse=0.5, bytes=29kB or gap=1e-6."
        ),
        click.option(
            "--seconds", type=float, metavar="SECONDS", help="Time limit of asynchronous ranks. Default: no limit."
        ),
    ],
    "Results": [
        click.option("--out", metavar="DIR", help="Folder for the results. Default: a new one in runs/."),
        click.option("--name", metavar="NAME", help="The beginning of that new folder's name. Default: run."),
        click.option("--overwrite/--no-overwrite", default=None, help="Replace existing results."),
        click.option(
            "--eval-every", type=int, metavar="ROUNDS", help="Rounds between evaluations. Default: 20 to 60 a run."
        ),
        click.option("--seed", type=int, help="Seed of the run, also for your own attacks and screens. Default: 0."),
        click.option(
            "--dtype",
            type=click.Choice(["float64", "float32"]),
            help="Precision of models and messages. Default: float32 for neural networks, else float64.",
        ),
    ],
    "Links, late and lost ranks": [
        click.option(
            "--link",
            metavar="SPEC",
            help="Simulate lost and late messages, as in drop=0.3: drop=PROBABILITY, age=ROUNDS, delay=SECONDS, "
            "jitter=SECONDS. For asynchronous ranks add --transport async, or simulated-async without mpirun.",
        ),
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
        click.option("--slow", metavar="RANK:TIMESx", help="Make ranks slower: 3:10x."),
        click.option(
            "--max-age",
            type=int,
            metavar="ROUNDS",
            help="Asynchronous ranks ignore older messages; 0 for no limit. Default: 1000.",
        ),
        click.option("--pace", type=float, metavar="SECONDS", help="Least duration of a round. Default: 0."),
        click.option(
            "--on-failure",
            type=click.Choice(["abort", "continue"]),
            help="What the others do when a rank fails. Default: abort.",
        ),
        click.option(
            "--patience",
            type=float,
            metavar="SECONDS",
            help="Give up a neighbour that is silent for so long; 0 for never. Default: 600.",
        ),
        click.option(
            "--checkpoint-every",
            type=int,
            metavar="ROUNDS",
            help="Rounds between checkpoints. Default: only when a signal stops the run.",
        ),
    ],
    "Processes": [
        click.option(
            "--transport",
            type=click.Choice(["auto", "sync", "async", "simulated", "simulated-async"]),
            help="How ranks exchange messages. Asynchronous ranks need async under mpirun, or else simulated-async. "
            "Default: sync under mpirun, otherwise simulated.",
        ),
        click.option(
            "--sums",
            type=click.Choice(["auto", "numpy"]),
            help="With numpy, screens give the same bits with and without numba. Default: auto.",
        ),
        click.option(
            "--interface",
            metavar="DEVICE|NETWORK",
            help="The network of Open MPI's TCP, 'dmtl launch' and ranks that return: ib0, 10.1.0.0/16 or all. "
            "Default: loopback on one machine, otherwise all.",
        ),
        click.option(
            "--returns/--no-returns", default=None, help="Keep a port open for ranks that return. Default: yes."
        ),
        click.option("--place/--no-place", default=None, help="Put neighbours in the graph on the same machine."),
        click.option(
            "--stall-warn",
            type=float,
            metavar="SECONDS",
            help="Warn when a rank has waited for so long; 0 for never. Default: 60.",
        ),
        click.option("--timeline/--no-timeline", default=None, help="Record where time goes; see 'dmtl timeline'."),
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
        click.option("--trust-code", is_flag=True, help="Run code that somebody else's settings name."),
    ],
}
"""The options of an experiment, in the sections and the order of ``--help``."""


def add_experiment_options(function: F) -> F:
    """Add the options that describe an experiment to a command."""
    for option in reversed([option for options in OPTIONS.values() for option in options]):
        function = option(function)
    return function


def select_options(*names: str) -> Callable[[F], F]:
    """Return a decorator that adds selected options. ``names`` are parameter names or titles of whole sections."""

    def add_options(function: F) -> F:
        for title, options in reversed(OPTIONS.items()):
            for option in reversed(options):
                if title in names or option(lambda: None).__click_params__[0].name in names:
                    function = option(function)
        return function

    return add_options


def format_option(key: str) -> str:
    """Return the flag that states a setting or a shorthand."""
    return "--" + {"task": "loss", "task_column": "task", "splits": "split"}.get(key, key).replace("_", "-")


def name_setting(option: str) -> str:
    """Return the name of the setting of an option of ``dmtl run``, such as ``task`` for ``loss``."""
    flag = "--" + option.strip().replace("_", "-")
    name = SYNONYMS.get(flag, flag).removeprefix("--").replace("-", "_")
    return _map_flags_to_settings().get(name, name)


@cache
def _map_flags_to_settings() -> dict[str, str]:
    """Return the name of the setting for each flag of ``dmtl run``, whose dashes are stripped or become underscores."""
    options = vars(add_experiment_options(lambda: None))["__click_params__"]
    return {flag.removeprefix("--").replace("-", "_"): option.name for option in options for flag in option.opts}


def parse_options(arguments: Sequence[str], marker: str) -> dict[str, Any]:
    """Parse command-line arguments into a dictionary of options; raise ConfigError for an invalid argument.

    ``marker`` is the flag after which the arguments stand, for error messages.
    """
    try:
        options = (
            click.command(marker)(add_experiment_options(lambda **_: None)).make_context(marker, [*arguments]).params
        )
    except click.UsageError as error:
        raise ConfigError(f"after {marker}: {error.format_message()} See 'dmtl run --help-all'.") from None
    return {key: value for key, value in options.items() if value not in (None, ()) and key != "trust_code"}
