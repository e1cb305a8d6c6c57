"""The options of commands, and the settings made from them."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

import click

from dmtl.runtime._own_process import prepare_own_process
from dmtl.settings.options import OPTIONS
from dmtl.settings.shorthands import replace_option_synonyms

if TYPE_CHECKING:
    from pathlib import Path

F = TypeVar("F", bound=Callable[..., Any])

_COMMON_OPTIONS = (
    *("data", "target", "tasks", "partition", "test", "task", "algorithm", "personalise", "topology", "ranks"),
    *("byzantine", "attack", "screen", "link", "rounds", "out", "overwrite", "seed"),
)
"""The options of an experiment that ``--help`` shows."""
_TRAINING_ADVICE = (
    "Momentum is a setting of the method, and the batch size is one of the loss, as in "
    "--algorithm diffusion:momentum=0.9 --loss least-squares:batch=32."
)
_NEAR_MISSES = {
    **dict.fromkeys(("--batch", "--momentum"), ("--data", _TRAINING_ADVICE)),
    "--async": ("--transport", "Give --transport async under mpirun, or else --transport simulated-async."),
    "--plot": ("--data", "Draw the results afterwards, by 'dmtl report FOLDER --plot convergence'."),
    "--metric": ("--data", "Choose the metric afterwards, by 'dmtl report FOLDER --metric NAME'."),
    "--val": ("--held-out", "Give --held-out SHARE for validation rows, and --test SHARE for test rows."),
    "--valid": ("--folds", "A fit is cross-validated, and --folds gives the number of folds."),
    "--site": ("--target", "Give the column that names each row's site as --task COLUMN."),
}
"""The beginnings of options that users guess, each with an option that the command must have, and the advice."""
_UNBROKEN_HYPHEN = "\N{NON-BREAKING HYPHEN}"
_HELP_ALL_KEY = "dmtl.help_all"


class Sectioned(click.Command):
    """A command whose help groups the options of an experiment by subject.

    ``--help`` shows the command's own options and the ``common`` ones of an experiment, except those in ``rare``.
    ``--help-all`` shows all options. ``common`` and ``rare`` contain names of parameters.
    """

    def __init__(
        self, *arguments: Any, common: Sequence[str] = _COMMON_OPTIONS, rare: Sequence[str] = (), **settings: Any
    ) -> None:
        super().__init__(*arguments, **settings)
        self._common_options = common
        self._rare_options = rare
        self.params.append(
            click.Option(
                ["--help-all"],
                is_flag=True,
                is_eager=True,
                expose_value=False,
                callback=_print_all_help,
                help="Show all options and exit.",
            )
        )

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, in which an option may have the name that other programs give it."""
        valid_flags = {flag for param in self.params for flag in (*param.opts, *param.secondary_opts)}
        ctx.allow_extra_args = True
        try:
            extra_words = super().parse_args(ctx, replace_option_synonyms(args, valid_flags))
        except click.NoSuchOption as error:
            for start, (needed_flag, advice) in _NEAR_MISSES.items():
                if error.option_name.startswith(start) and needed_flag in valid_flags:
                    message = f"{error.message.rstrip('.')}. {advice}"
                    raise click.NoSuchOption(error.option_name, message, ctx=ctx) from None
            raise
        except click.BadParameter as error:
            if error.param and error.param.name == "transport" and {"mpi", "--transport=mpi"} & {*args}:
                advice = f"For MPI ranks, {'give --mpi' if '--mpi' in valid_flags else 'use mpirun'} instead."
                raise click.BadParameter(f"{error.message} {advice}", ctx, error.param) from None
            raise
        if extra_words and not ctx.resilient_parsing:
            advice = ""
            if extra_words[0].endswith(".toml"):
                advice = f" Give a file of settings as --config {extra_words[0]}."
            elif "table" in ctx.params and "." in extra_words[0]:
                advice = " Put several tables into a folder of their own, and give that folder as DATA."
            elif (folder := os.path.dirname(ctx.params.get("data") or "")) and extra_words[0].startswith(f"{folder}/"):
                advice = f" Name the folder: --data {shlex.quote(folder)}/"
            ctx.fail(f"Got unexpected extra argument{'s' * (len(extra_words) > 1)} ({' '.join(extra_words)}).{advice}")
        return extra_words

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command in a process that is prepared for computing."""
        prepare_own_process()
        return super().invoke(ctx)

    def get_help(self, ctx: click.Context) -> str:
        """Return the help, in which no name of a component is broken at its hyphen."""
        return super().get_help(ctx).replace(_UNBROKEN_HYPHEN, "-")

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options under the titles of their sections, beginning with the command's own options."""
        sections: dict[str, list[tuple[str, str]]] = {"Options": []}
        subjects = {
            param.name: title
            for title, options in OPTIONS.items()
            for option in options
            for param in option(lambda: None).__click_params__
        }
        hidden_count = 0
        for param in self.get_params(ctx):
            if isinstance(param, click.Argument) or not (record := param.get_help_record(ctx)):
                continue
            is_common = param.name not in self._rare_options and (
                param.name in self._common_options or param.name not in subjects
            )
            if is_common or ctx.meta.get(_HELP_ALL_KEY):
                sections.setdefault(subjects.get(param.name, "Options"), []).append(record)
            else:
                hidden_count += 1
        for title, records in sections.items():
            with formatter.section(title):
                formatter.write_dl([(flags, text.replace("-", _UNBROKEN_HYPHEN)) for flags, text in records])
        if hidden_count:
            formatter.write_paragraph()
            formatter.write_text(f"'{ctx.command_path} --help-all' shows {hidden_count} more options.")


def _print_all_help(context: click.Context, _: click.Parameter, is_requested: bool) -> None:
    """Print the help with all options and exit, if ``--help-all`` was given."""
    if is_requested and not context.resilient_parsing:
        context.meta[_HELP_ALL_KEY] = True
        click.echo(context.get_help())
        context.exit()


def add_batch_options(function: F) -> F:
    """Add the options of a batch script, and the arguments after them, to a command."""
    for option in reversed(_BATCH_OPTIONS):
        function = option(function)
    return function


_BATCH_OPTIONS = [
    click.option("--nodes", type=int, default=1, show_default=True, help="Number of nodes."),
    click.option("--ranks", type=int, help="Processes on all nodes; they may share the tasks. Default: one for each."),
    click.option("--cores", type=int, help="Cores of each node. Default: one for each rank."),
    click.option("--gpus", metavar="[TYPE:]N", help="GPUs of each node, such as 2 or a100:2."),
    click.option("--memory", metavar="SIZE", help="Memory of each node, such as 8G."),
    click.option("--time", metavar="[D-]H:M:S", help="Time limit. Default: that of the queue."),
    click.option("--queue", "--partition", "queue", metavar="NAME", help="Queue, which Slurm calls partition."),
    click.option("--account", metavar="NAME", help="Account to charge."),
    click.option("--constraint", metavar="NAME", help="Property that the nodes must have, such as a100."),
    click.option("--array", type=int, metavar="JOBS", help="Divide a study among so many jobs, or repeat a command."),
    click.option("--throttle", type=int, metavar="JOBS", help="Most jobs of the array that run at a time."),
    click.option(
        "--array-limit",
        type=int,
        metavar="JOBS",
        default=1000,
        show_default=True,
        help="Most jobs that the cluster allows in an array; beyond it a job does several parts.",
    ),
    click.option(
        "--directive",
        "directives",
        metavar="TEXT",
        multiple=True,
        help="Further option of the scheduler, such as --directive=--exclusive; may be repeated.",
    ),
    click.option("--restarts", type=int, help="How often a command is queued again at its time limit. Default: 10."),
    click.option("--module", "modules", metavar="NAME", multiple=True, help="Module to load; may be repeated."),
    click.option("--env", metavar="DIR", help="Environment with dmtl, of venv or conda. Default: the present one."),
    click.option("--container", metavar="FILE", help="Apptainer image with dmtl, in place of an environment."),
    click.option(
        "--launcher", metavar="COMMAND", help="Command that starts ranks. Default: mpirun, that of a module first."
    ),
    click.option("--job-name", metavar="NAME", default="dmtl", show_default=True, help="Name of the job."),
    click.option(
        "--warn-before",
        metavar="SECONDS",
        type=int,
        default=180,
        show_default=True,
        help="Stop with a checkpoint so long before the time limit.",
    ),
    click.option("--out", metavar="FILE", help="Write the script into this file. Default: standard output."),
    click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="-- run|study|COMMAND ..."),
]


def make_settings_reader(flags: dict[str, Any], quiet: bool = True) -> Callable[[], dict[str, Any]]:
    """Return a function that turns the command-line options ``flags`` into the settings of a run.

    The function also reads the configuration file and the settings of a resumed run, and requires consent to any code
    that these files name. Unless ``quiet``, rank 0 warns of overridden options and of a file's discarded attack.
    """
    from pathlib import Path

    from dmtl.cli._console import print_notice
    from dmtl.formats.migration import describe_adoption
    from dmtl.mpi.launchers import detect_launcher
    from dmtl.settings.settings import CONFIG, describe_override, is_fault_lost, read_settings_file, resolve_options

    stated_options = {key: value for key, value in flags.items() if value is not None and value != ()}
    path = stated_options.get("config")
    resume = stated_options.pop("resume", None)
    has_consent = stated_options.pop("trust_code", False)

    def read_settings() -> dict[str, Any]:
        saved_run_settings = None
        if resume:
            from dmtl.planner.stages.recorded_graph import refer_to_stored_graph
            from dmtl.results.storage.checkpoints import read_saved_settings
            from dmtl.results.storage.folder import EXPERIMENT_VARIABLE
            from dmtl.results.storage.submission import check_experiment

            saved_run_settings = refer_to_stored_graph(read_saved_settings(Path(resume)), Path(resume)) | {
                "out": resume
            }
        if path or resume or "start_from" in stated_options or "assignments" in stated_options:
            typed_values = [value for key, value in stated_options.items() if key not in ("config", "assignments")]
            texts = [str(value) for value in (*typed_values, *stated_options.get("assignments", ()))]
            require_code_consent(
                [Path(path)] if path else [], texts, has_consent, Path(resume, "config.toml") if resume else None
            )
        settings, overrides = resolve_options(stated_options, saved_run_settings)
        if (
            path
            and not (resume or detect_launcher().rank)
            and (text := describe_adoption(read_settings_file(path), path))
        ):
            print_notice(text, warning=True)
        for entry, later in () if quiet or resume or detect_launcher().rank else overrides:
            if entry.priority > CONFIG or is_fault_lost(entry, later, settings):
                print_notice(describe_override(entry, later, settings), warning=True)
        if resume and (experiment := os.environ.get(EXPERIMENT_VARIABLE)):
            check_experiment(Path(resume), experiment)
        return settings

    return read_settings


def require_code_consent(
    files: list[Path], typed_values: list[str], has_consent: bool, resumed_config: Path | None = None
) -> None:
    """Require the user's consent to code that ``files`` or any stored run name, until the command has ended.

    Code in the command-line values ``typed_values`` needs none. ``has_consent`` says whether --trust-code was given,
    and ``resumed_config`` is the configuration file of the run that is resumed.
    """
    from dmtl.cli._trust import Trust
    from dmtl.inputs.places import guard_imports
    from dmtl.settings.stored_code import use_consent_prompt

    if context := click.get_current_context(silent=True):
        trust = Trust(files, typed_values, has_consent, bool(context.params.get("quiet")), resumed_config)
        context.with_resource(guard_imports(trust))
        context.with_resource(use_consent_prompt(trust.require_consent))


def confirm_named_code(settings: Mapping[str, Any]) -> bool:
    """Ask now for consent to the code that settings name, and return whether there is any.

    Call ``require_code_consent`` first.

    A command asks in this way before it gives ``--trust-code`` to other processes, which have no terminal to ask on.
    """
    from dmtl.inputs.places import run_checks
    from dmtl.settings.stored_code import list_import_paths

    import_paths = list_import_paths(settings)
    for import_path in import_paths:
        run_checks(import_path)
    return bool(import_paths)
