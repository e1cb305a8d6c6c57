"""The commands. Each imports its module when it runs, so that ``--help`` is fast."""

from __future__ import annotations

import gc
import sys
from importlib import import_module
from pathlib import Path
from time import process_time
from typing import Any

import click

from dmtl import __version__
from dmtl.cli.options import Sectioned, batch, check_code, experiment, reader
from dmtl.core.errors import ResultsError
from dmtl.experiment.options import _only
from dmtl.legacy.commands import former_slurm_flags

__all__ = ["cli"]


GROUPS = {
    "Fit and use models": ("fit", "summary", "predict", "export"),
    "Run experiments": ("run", "report"),
    "Find methods and check settings": ("list", "show", "check", "topology", "doctor"),
    "Compare": ("study", "leaderboard", "reproduce"),
    "Runs in progress and their files": ("watch", "rejoin", "timeline", "unpack"),
    "Several machines": ("launch", "slurm", "pbs", "lsf"),
}
"""the commands by subject, the first ones first"""


class _Grouped(click.Group):
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands of each group, with the first sentences of their descriptions."""
        longest = max(map(len, self.commands))
        for title, names in GROUPS.items():
            with formatter.section(title):
                texts = [self.commands[name].get_short_help_str(formatter.width - longest - 6) for name in names]
                formatter.write_dl([(name.ljust(longest), text) for name, text in zip(names, texts, strict=True)])


@click.group(cls=_Grouped, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
@click.version_option(__version__, prog_name="dmtl")
def cli() -> None:
    """Learn a model for each of many related tasks, such as clinics or schools, without pooling their data.

    \b
    Start with a table:
      dmtl fit table.csv --target COLUMN --task COLUMN --out model

    Each task is a rank: a process under mpirun or srun, or simulated with all others in one process. Methods, graphs,
    screens and attacks are written NAME or NAME:VALUE,KEY=VALUE, such as torus:2x4 or diffusion:step_size=0.1;
    'dmtl list' names them all.
    """


_FIT_ARGUMENTS = (
    *("target", "drop", "categories", "loss", "exposure", "row_weights"),
    *("random", "robust", "folds", "calibration"),
)


@cli.command(cls=Sectioned)
@click.argument("table", metavar="DATA")
@click.option("--target", metavar="COLUMN", help="The column to predict.")
@click.option(
    "--task",
    "task_column",
    metavar="COLUMN",
    help="The column that names the task of each row, such as a site. A folder needs none.",
)
@click.option("--out", "folder", metavar="DIR", help="Folder for the models. Default: runs/fit-HASH.")
@click.option("--overwrite", "replaces", is_flag=True, help="Replace the results in that folder.")
@click.option("--drop", metavar="COLUMNS", multiple=True, help="Columns that are no features: a,b or a+b.")
@click.option("--categories", metavar="COLUMNS", multiple=True, help="Columns whose numbers are codes of categories.")
@click.option(
    "--loss",
    metavar="LOSS",
    help="least-squares, logistic, softmax or poisson. Default: text, two values and codes such as 1, 2, 3 are "
    "classes, and other targets are numbers.",
)
@click.option("--exposure", metavar="COLUMN", help="Time or size over which each count was taken; implies poisson.")
@click.option("--row-weights", metavar="COLUMN", help="The weight of each row. Default: 1.")
@click.option(
    "--random",
    metavar="COLUMNS|1",
    multiple=True,
    help="Columns whose effects differ between tasks, in addition to the intercept; 1 for the intercept alone. "
    "Default: the data decide.",
)
@click.option("--robust/--no-robust", default=True, help="Screen out tasks that do not fit. Default: yes.")
@click.option(
    "--features", "feature_map", metavar="MAP", help="Map of the features, for nonlinear models. Default: linear."
)
@click.option("--folds", type=int, default=5, help="Folds of the cross-validation; 0 for none. Default: 5.")
@click.option(
    "--calibration",
    metavar="SHARE",
    type=float,
    default=0.0,
    help="Share of each task's rows that is kept out of the fit, for 'predict --conformal'. Default: 0.",
)
@click.option(
    "--from",
    "finished",
    metavar="RUN",
    help="DATA has only new tasks. Fit them without a network, from the population of this finished run.",
)
@click.option("-q", "--quiet", is_flag=True, help="Print nothing but the tasks that do not fit.")
@click.option(
    "--topology",
    metavar="GRAPH",
    help="Which ranks are neighbours: a graph from 'dmtl list topologies', or file:PATH. Default: six at random, or "
    "all with up to seven tasks.",
)
@_only(
    *("tasks", "weights", "time_varying", "ranks", "rounds", "seed"),
    *("Byzantine ranks", "Links, late and lost ranks", "Processes", "Settings from files"),
)
def fit(table: str, task_column: str | None, finished: str | None, quiet: bool, **flags: Any) -> int:
    """Fit a model for each task of a table.

    DATA is a table (CSV, Parquet or Excel), or a folder with a table for each task. Every column but the target and
    the task is a feature; text columns are categories, and gaps are filled. Under mpirun each process reads only its
    own tasks.

    \b
      dmtl fit sleep.csv --target Reaction --task Subject --out model
    """
    from dmtl.cli._fit import fit_new_tasks, start_fit

    renamed = {"folder": "out", "replaces": "overwrite", "feature_map": "features"}
    options = {renamed.get(name, name): value for name, value in flags.items() if name not in _FIT_ARGUMENTS}
    options["overwrite"] = options["overwrite"] or None
    trusted = options.pop("trust_code")
    if finished:
        _refuse_others("table", "finished", "task_column", "folder", "replaces", "quiet", "trust_code")
        _check_code_of(finished, trusted)
        fit_new_tasks(finished, table, task_column, options["out"], bool(options["overwrite"]), quiet)
        return 0
    if options["config"]:
        typed = [str(value) for value in (*flags.values(), *options["assignments"]) if isinstance(value, str)]
        check_code([Path(options["config"])], typed, trusted)
    arguments = {name: flags[name] for name in _FIT_ARGUMENTS}
    return start_fit({"data": table, "task": task_column, **arguments}, options, quiet)


def _refuse_others(*allowed: str) -> None:
    """Raise a usage error if the command line of fit has an option with another parameter name."""
    context = click.get_current_context()
    for parameter in context.command.params:
        given = context.get_parameter_source(parameter.name or "") is click.core.ParameterSource.COMMANDLINE
        if given and parameter.name not in allowed:
            raise click.UsageError(f"with --from the finished run decides {parameter.opts[0]}. Leave it out.")


def _check_code_of(run_folder: str, trusted: bool) -> None:
    """Ask for consent before code runs that the models in a folder name, unless this user has made the run."""
    if not Path(run_folder).expanduser().is_dir():
        raise ResultsError(f"{run_folder}: there is no run in it. Give the folder of a run.")
    check_code([Path(run_folder, "config.toml").expanduser()], [], trusted)


@cli.command()
@click.argument("run_folder", metavar="RUN")
@click.option("--all", "all_tasks", is_flag=True, help="Print every task and effect. Default: 20 tasks, 5 effects.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with every task.")
def summary(run_folder: str, all_tasks: bool, as_json: bool) -> None:
    """Show the effects, and the tasks that do not fit.

    RUN is the folder that 'dmtl fit' or 'dmtl run' has written; that of any one site is enough.
    """
    from dmtl.cli._summary import print_summary

    print_summary(run_folder, as_json, all_tasks)


@cli.command(cls=Sectioned)
@experiment
@click.option("--print-config", is_flag=True, help="Print the effective configuration and exit.")
@click.option("--resume", metavar="RUN", help="Resume the run in that folder from its last checkpoint.")
@click.option("-q", "--quiet", is_flag=True, help="Print no progress, and warn only of tasks that do not fit.")
def run(print_config: bool, quiet: bool, **flags: Any) -> int:
    """Run an experiment with any method, graph and attack.

    Under mpirun each process is a rank; otherwise all ranks are simulated in this process. To get models for your own
    table, 'dmtl fit' has better defaults.

    \b
      dmtl run --data table.csv,target=COLUMN,task=COLUMN --algorithm auto
    """
    first = "dmtl.cli.start" not in sys.modules
    gc.disable()  # modules make many objects, and all of them stay
    from dmtl.cli.start import start

    if first:
        gc.freeze()  # nor need later collections visit them, the one at exit included
    gc.enable()
    settings = reader(flags)
    if print_config:
        return _print_config(settings())
    return start(settings, quiet, flags.get("resume") or "")


def _print_config(settings: dict[str, Any], ranks: int = 0) -> int:
    from dmtl.cli.start import say
    from dmtl.experiment.config import load, to_toml
    from dmtl.experiment.plan import plan
    from dmtl.results.earlier.corrections import correction

    job = plan(load(settings), ranks)
    if text := correction(job):
        say(text, warning=True)
    click.echo(to_toml(job.config), nl=False)
    return 0


@cli.command()
@click.argument("run_folder", metavar="RUN")
@click.option("--rank", type=click.IntRange(min=0), required=True, help="The rank that this process is to be.")
@click.option("--trust-code", is_flag=True, help="Run code that somebody else's run names.")
@click.option("-q", "--quiet", is_flag=True, help="Print no progress.")
def rejoin(run_folder: str, rank: int, trust_code: bool, quiet: bool) -> int:
    """Let a rank take part in a running job.

    A rank of RUN that died returns, or one that was left out joins.
    """
    from dmtl.cli import start

    return start.rejoin(reader({"resume": run_folder, "trust_code": trust_code})(), rank, quiet)


cli.add_command(rejoin, "join")  # its name in the release 71b63e5; ``dmtl.join`` is something else


@cli.command()
@click.option("-n", "ranks", type=click.IntRange(min=1), help="Number of ranks on this machine.")
@click.option("--hosts", metavar="HOST:RANKS,...", help="Other machines and their numbers of ranks.")
@click.option("--agent", default="ssh", show_default=True, help="Command that runs another one on a host.")
@click.option(
    "--port",
    "ports",
    metavar="[HOST=]PORT",
    multiple=True,
    help="TCP port of a host's first rank; its other ranks take the following ones. Default: any free port.",
)
@click.option(
    "--workdir", "folders", metavar="[HOST=]DIR", multiple=True, help="Working folder of a host. Default: this one."
)
@click.option(
    "--python", "pythons", metavar="[HOST=]PATH", multiple=True, help="Python with dmtl on a host. Default: this one."
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def launch(
    ranks: int | None,
    hosts: str | None,
    agent: str,
    arguments: tuple[str, ...],
    ports: tuple[str, ...] = (),
    folders: tuple[str, ...] = (),
    pythons: tuple[str, ...] = (),
) -> int:
    """Run an experiment on several machines without MPI.

    It starts 'dmtl run ARGUMENTS' on each rank; give the ARGUMENTS after --. Ranks are connected by TCP. They outlive
    the loss of any host, and of this launcher. --port, --workdir and --python hold for all hosts, or with HOST= for
    one, and may be repeated.
    """
    from dmtl.cli._launch import lay_out, names_absent_files
    from dmtl.cli.hosts import start_network
    from dmtl.core.errors import CompatibilityError

    layout = lay_out(ranks, hosts, ports, folders, pythons)
    given = run.make_context("dmtl run", list(arguments)).params
    flags = {key: value for key, value in given.items() if key not in ("quiet", "print_config")}
    if given["print_config"]:
        return _print_config(reader(flags)(), sum(host.size for host in layout))
    settings = flags
    if not ((hosts or folders) and names_absent_files(flags)):
        settings = reader(flags)()
        arguments = ("--trust-code", *arguments)  # The ranks have no terminal to ask on; here the user has agreed.
    if given["on_failure"] == "abort":
        raise CompatibilityError("the ranks of 'dmtl launch' outlive each other. For --on-failure abort use mpirun.")
    return start_network(layout, agent, arguments, given["quiet"], settings)


@cli.command("list")
@click.argument("kind", required=False)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def list_pieces(kind: str | None, as_json: bool) -> None:
    """List methods, graphs, screens, attacks and data sets.

    With a KIND, such as screens, list only those.
    """
    from dmtl.cli.list import print_list

    print_list(kind, as_json)


@cli.command()
@click.argument("name")
@click.option("--kind", help="Such as screen or attack, if several components have that name.")
def show(name: str, kind: str | None) -> None:
    """Show the manual page of a method or other component.

    It has the definition, the settings, the source and an example.
    """
    from dmtl.cli.show import print_page

    print_page(name, kind)


@cli.command(cls=Sectioned)
@experiment
@click.option(
    "--b",
    type=click.IntRange(min=0),
    help="Byzantine neighbours per honest rank for the guarantees. Default: those of --byzantine, or 1.",
)
@click.option(
    "--hosts", type=click.IntRange(min=1), default=1, help="Number of machines, for the estimates. Default: 1."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def check(as_json: bool, b: int | None, hosts: int, **flags: Any) -> None:
    """Check an experiment before it runs.

    Shows how the data are understood, the graph, the guarantees of the screen, traffic, memory and start-up.
    """
    import_module("dmtl.cli.start")  # as each rank does, and before what only this command needs
    loading = process_time()
    from dmtl.cli.check import print_check

    print_check(reader(flags)(), as_json, b, hosts, loading)


@cli.command()
@click.argument("spec")
@click.option("--ranks", type=int, help="Number of ranks, unless SPEC determines it.")
@click.option("--weights", default="auto", show_default=True, help="Mixing weights.")
@click.option("--seed", type=int, default=0, show_default=True, help="Seed of a random graph.")
@click.option("--draw", metavar="FILE", help="Draw the graph into a PNG, SVG or PDF file.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def topology(spec: str, ranks: int | None, weights: str, seed: int, draw: str | None, as_json: bool) -> None:
    """Show the properties of a topology, and draw it."""
    from dmtl.cli.topology import print_topology

    print_topology(spec, ranks, weights, seed, draw, as_json)


@cli.command()
@click.argument("runs", nargs=-1, required=True)
@click.option("--all", "everything", is_flag=True, help="Print all tables: each rank, traffic, messages and screens.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--html", is_flag=True, help="Write report.html and its figures into the folder of the first run.")
@click.option("--out", metavar="DIR", help="Write page and figures into this folder.")
@click.option("--rows", default="", metavar="SETTING", help="Of a study: the setting with a row for each value.")
@click.option("--columns", default="", metavar="SETTING", help="Of a study: the setting with a column for each value.")
@click.option("--metric", default="", help="Of a study: the numbers to compare. Default: the test error.")
@click.option("--format", "form", default="text", help="Of a study: text, markdown, latex or csv. Default: text.")
@click.option("--figure", default="", metavar="FILE", help="Of a study: draw the table into a PDF, SVG or PNG file.")
@click.option(
    "--width", type=click.IntRange(1, 2), default=1, help="Width of the figure in columns of a paper. Default: 1."
)
def report(runs: tuple[str, ...], everything: bool, as_json: bool, html: bool, out: str | None, **study: Any) -> None:
    """Show and compare the results of runs, or of a study.

    RUNS are their folders. The result is a table, or with --html a page with figures.
    """
    from dmtl.cli.study import is_study, report_study

    if len(runs) == 1 and is_study(runs[0]):
        report_study(runs[0], html, out, **study)
        return
    from dmtl.cli.report import print_report

    print_report(runs, as_json, html, out, everything)


@cli.command(cls=Sectioned)
@click.argument("file", required=False, default="", metavar="[STUDY.toml]")
@click.option("--over", multiple=True, metavar="SETTING=A,B,..", help="Compare these values of a setting.")
@click.option("--seeds", type=int, help="Seeds of each combination. Default: 5.")
@click.option("--jobs", type=click.IntRange(min=0), default=0, help="Runs side by side. Default: one for each core.")
@click.option("--part", default="", metavar="K/N", help="Compute the K-th of N shares, in a job array.")
@click.option("--mpi", is_flag=True, help="Compute each run on MPI ranks of this machine.")
@click.option("--dry-run", is_flag=True, help="Count the runs, say which are impossible, and how long they take.")
@click.option("-q", "--quiet", is_flag=True, help="Print nothing but errors.")
@experiment
def study(**options: Any) -> int:
    """Compare all combinations of some settings.

    Any setting can be compared, such as the method, the screen or the graph. Each combination runs with several
    seeds.

    A study that was stopped goes on where it was, and one with a further value computes only what is new.
    """
    from dmtl.cli.study import start_study

    return start_study(**options)


@cli.command()
@click.argument("run_folder", metavar="RUN")
@click.option("--data", metavar="PATH", required=True, help="Table or folder with the new rows; columns match by name.")
@click.option("--task", default="", metavar="NAME", help="Task of all rows. Default: the column that names it.")
@click.option("--out", default="", metavar="FILE", help="CSV file for the predictions. Default: standard output.")
@click.option("--encoding", default="utf-8", show_default=True, help="Encoding of a text file.")
@click.option("--trust-code", is_flag=True, help="Run code that somebody else's run names.")
@click.option("--keep", default="", metavar="COLUMNS", help="Further columns to copy to the predictions, joined by +.")
@click.option(
    "--interval",
    type=float,
    metavar="LEVEL",
    help="Add the columns low and high, between which the target lies with this probability, such as 0.9.",
)
@click.option("--conformal", is_flag=True, help="Use split conformal intervals; they need 'fit --calibration'.")
def predict(
    run_folder: str,
    data: str,
    task: str,
    out: str,
    encoding: str,
    trust_code: bool,
    keep: str = "",
    interval: float | None = None,
    conformal: bool = False,
) -> None:
    """Predict new rows with the models of a finished run.

    A task that was not in a run of 'dmtl fit' is predicted by the population model.

    \b
      dmtl predict model --data new.csv --interval 0.9
    """
    from dmtl.cli.predict import print_predictions

    _check_code_of(run_folder, trust_code)
    print_predictions(run_folder, data, task, out, encoding, keep, interval, conformal)


@cli.command()
@click.argument("run_folder", metavar="RUN")
@click.option(
    "--task", default="", metavar="NAME", help="Task whose model is written. Default: the only or common one."
)
@click.option("--out", required=True, metavar="FILE", help="ONNX file to write.")
@click.option("--trust-code", is_flag=True, help="Run code that somebody else's run names.")
def export(run_folder: str, task: str, out: str, trust_code: bool = False) -> None:
    """Write a model of a finished run as an ONNX file."""
    from dmtl.results.trained import load

    _check_code_of(run_folder, trust_code)
    load(run_folder).export(out, task)


@cli.command()
@click.argument("run_folder", metavar="RUN")
@click.option("--out", default="", metavar="FILE", help="Default: timeline.json in the folder of the run.")
def timeline(run_folder: str, out: str) -> None:
    """Write where the time of a run went.

    The run needs --timeline; https://ui.perfetto.dev and chrome://tracing show the file.
    """
    from dmtl.results.timeline import waiting, write_timeline

    path = Path(out) if out else Path(run_folder, "timeline.json")
    write_timeline(Path(run_folder), path)
    print(f"{path}\n{waiting(Path(run_folder))}")


@cli.command()
@click.argument("run_folder", metavar="RUN")
@click.argument("ranks", type=int, nargs=-1, metavar="[RANK]...")
@click.option("--out", default=".", metavar="DIR", help="Folder for the files. Default: this one.")
def unpack(run_folder: str, ranks: tuple[int, ...], out: str) -> None:
    """Write the files of single ranks.

    These are the events, the state and the model: rank-0003.jsonl, .npz and .safetensors. Without a RANK, those of
    all ranks are written.
    """
    from dmtl.results.unpack import unpack

    for path in unpack(Path(run_folder), Path(out), ranks):
        print(path)


@cli.command()
@click.argument("run_folder", metavar="RUN")
@click.option("--once", is_flag=True, help="Print the present state and exit.")
def watch(run_folder: str, once: bool) -> None:
    """Show the progress of a run."""
    from dmtl.cli.watch import watch_run

    watch_run(run_folder, once)


@cli.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def doctor(as_json: bool) -> int:
    """Diagnose MPI, the launcher and the installation."""
    from dmtl.cli.doctor import print_doctor

    return int(print_doctor(as_json))


@cli.command()
@batch
@click.option("--qos", metavar="NAME", help="Quality of service.")
@former_slurm_flags
def slurm(arguments: tuple[str, ...], **options: Any) -> None:
    """Write a batch script for Slurm.

    After -- comes what the job is to do: 'run' or 'study' with their options, or any command for all ranks. At its
    time limit a run saves a checkpoint, is queued again and resumes. Cores, GPUs and memory are those of each node.
    """
    _print_script("slurm", arguments, options)


@cli.command()
@batch
def pbs(arguments: tuple[str, ...], **options: Any) -> None:
    """Write a batch script for PBS.

    The options have the meaning that 'dmtl slurm --help' explains.
    """
    _print_script("pbs", arguments, options)


@cli.command()
@batch
def lsf(arguments: tuple[str, ...], **options: Any) -> None:
    """Write a batch script for LSF.

    The options have the meaning that 'dmtl slurm --help' explains.
    """
    _print_script("lsf", arguments, options)


def _print_script(scheduler: str, arguments: tuple[str, ...], options: dict[str, Any]) -> None:
    from dmtl.cli.batch import print_script

    print_script(scheduler, options, arguments, {"run": run, "study": study})


@cli.command()
@click.argument("name", required=False, default="list")
@click.option("--data", default="", metavar="PATH", help="Where the data are, if the study needs some.")
@click.option("--quick", is_flag=True, help="A first answer in two minutes: one seed and a part of the table.")
@click.option("--seeds", type=click.IntRange(min=1), help="Seeds of each run. Default: 5; with --quick 1.")
@click.option("--out", default="", metavar="DIR", help="Folder for the runs. Default: runs/NAME.")
@click.option("--jobs", type=click.IntRange(min=0), default=0, help="Runs side by side. Default: one for each core.")
@click.option("--markdown", is_flag=True, help="Print Markdown tables.")
def reproduce(name: str, data: str, quick: bool, seeds: int | None, out: str, jobs: int, markdown: bool) -> None:
    """Repeat a published table, and print our figures next to it.

    Without a NAME, list the tables.
    """
    from dmtl.cli.reproduce import list_studies, print_study

    if name == "list":
        list_studies()
        return
    print_study(name, data, quick, seeds, out, jobs, markdown)


@cli.command()
@click.argument("screens", nargs=-1, metavar="[SCREEN]...")
@click.option("--out", default="runs/leaderboard", show_default=True, metavar="DIR", help="Folder for the runs.")
@click.option("--jobs", type=click.IntRange(min=0), default=0, help="Runs side by side. Default: one for each core.")
@click.option("--seeds", type=click.IntRange(min=1), help="Use the first seeds only: 1 for a first look.")
@click.option("--markdown", is_flag=True, help="Print a Markdown table with the means over all attacks.")
@click.option(
    "--table", default="", metavar="FILE", help="Compare the given screens alone, and write all errors there."
)
@click.option("--tasks", is_flag=True, help="The board of methods for tasks that differ; rows are METHOD[/SCREEN].")
@click.option("--data", default="", metavar="FOLDER", help="With --tasks and rows of your own: files of the real sets.")
def leaderboard(
    screens: tuple[str, ...], out: str, jobs: int, seeds: int | None, markdown: bool, table: str, tasks: bool, data: str
) -> None:
    """Show how all screens withstand all attacks.

    With your own SCREEN, such as own.py:MyScreen, show where it stands. With --tasks, show how much of their gain
    methods keep.
    """
    from dmtl.cli.leaderboard import print_leaderboard
    from dmtl.study.kept import KEPT

    if data and not tasks:
        raise click.UsageError("--data is for the board of methods. Add --tasks, or leave it out.")
    board = KEPT.of(bool(data) or not screens) if tasks else None
    print_leaderboard(screens, out, jobs, seeds, markdown, table, board, data)
