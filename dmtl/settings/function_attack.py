"""The adapter that makes an attack of a function, or a callable object, from honest vectors (h, d) to a vector (d,)."""

from __future__ import annotations

from functools import partial
from typing import Any, ClassVar

import numpy as np

from dmtl.attacks.common.received import Rushing, list_honest_targets, mark_colluders, mark_honest_sources
from dmtl.core._user_seeds import call_seeded
from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose
from dmtl.core.types import Block, Inbox, Mat, Task, Vec, View
from dmtl.inputs.places import describe_user_frames
from dmtl.settings.function_screen import call_function, collect_arguments, copy_for_rank


class FunctionAttackError(ConfigError):
    """A failure of the user's function, which must end the run so that it cannot pass for a defence."""


class FunctionAttack(Rushing):
    """An attack that calls the user's function for each vector of a message, and perhaps for each honest target.

    The rows come from the honest neighbours, so colluders with the same neighbours agree. The attacker's own honest
    vector stands in if there are no rows, and for a victim whose message is missing.
    """

    _function: ClassVar[Any]
    takes_victim: ClassVar[bool]

    def init(self, task: Task, view: View) -> Any:
        return copy_for_rank(self._function)

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        is_honest = mark_honest_sources(inbox, view)
        received = inbox.messages[is_honest]
        weights = view.weights[1:][is_honest] if len(received) else view.weights[:1]
        function = partial(call_function, self, memory, **collect_arguments(self, view, Purpose.ATTACK, weights))
        malicious = outbox.copy()
        victims = {row: received[index] for row, index in list_honest_targets(inbox, view)}
        for slot in range(outbox.shape[1] if outbox.size else 0):
            rows = received[:, slot] if len(received) else outbox[:1, slot]
            if not self.takes_victim:
                malicious[:, slot] = self._compute_vector(function, rows)
                continue
            for row in np.flatnonzero(~mark_colluders(view.targets, view)).tolist():
                victim = victims.get(row, outbox[row])[slot].copy()
                compute = partial(self._compute_vector, function, rows, victim=victim)
                malicious[row, slot] = call_seeded(compute, view, f"vector {slot} for {view.targets[row]}")
        return malicious, memory

    def _compute_vector(self, function: Any, rows: Mat, **arguments: Vec) -> Vec:
        """Return the function's vector, or raise ConfigError. NaN and infinity pass, since they may be the attack."""
        name = f"the attack {type(self).__name__!r}"
        try:  # The function may change its rows in place.
            result = function(rows, **arguments)
            vector = np.asarray(result)
        except Exception as error:  # The user's code may raise anything.
            raise FunctionAttackError(
                f"{name} failed on rows of the shape {rows.shape}, {type(error).__name__}: {error}."
                + describe_user_frames(error)
            ) from error
        is_real = vector.dtype.kind in "biuf"
        if not is_real or vector.shape != rows.shape[1:]:
            type_name = vector.dtype if vector.ndim else type(result).__name__
            raise FunctionAttackError(
                f"{name} returned {f'the shape {vector.shape}' if is_real else f'the type {type_name}'} for rows of "
                f"the shape {rows.shape}. Return one array of real numbers of the shape {rows.shape[1:]}."
            )
        return vector
