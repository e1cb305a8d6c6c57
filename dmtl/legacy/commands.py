"""Command-line flags of an earlier release."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from dmtl.legacy import warn_deprecated

__all__ = ["add_former_slurm_flags"]


def add_former_slurm_flags(command: Callable[..., None]) -> Callable[..., None]:
    """Give the function of ``dmtl slurm`` the hidden flags --venv and --checkpoint-every."""

    @click.option("--venv", hidden=True)
    @click.option("--checkpoint-every", type=click.IntRange(min=1), hidden=True)
    @wraps(command)
    def translated(arguments: tuple[str, ...], venv: str | None, checkpoint_every: int | None, **options: Any) -> None:
        if venv is not None:
            if options["env"] is not None:
                raise click.UsageError("--venv is the former name of --env, and both are given. Leave out --venv.")
            warn_deprecated("--venv", "--env")
            options["env"] = venv
        if checkpoint_every is not None:
            warn_deprecated("--checkpoint-every before the --", "it after the --, among the options of the run")
            arguments = (*arguments, "--checkpoint-every", str(checkpoint_every))
        command(arguments, **options)

    return translated
