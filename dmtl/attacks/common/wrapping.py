"""Attacks that have another attack as a setting."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast

from dmtl.core.types import Algorithm, Attack, Task, View


class Wrapping(Attack):
    """The base class of attacks that call another attack, ``inner``, and share its state and its knowledge."""

    __slots__ = ()

    inner: Attack

    @property
    def rushing(self) -> bool:
        """Whether the inner attack receives the messages of a round before it sends its own."""
        return self.inner.rushing

    @property
    def knowledge(self) -> str:
        """What its inner attack must know."""
        return self.inner.knowledge

    @property
    def _falsifies_first_model(self) -> bool:
        return self.inner._falsifies_first_model

    def _list_parts(self) -> tuple[Any, ...]:
        return (self.inner,)

    def against(self, method: Algorithm[Any], state: Any) -> Attack:
        inner = self.inner.against(method, state)
        return self if inner is self.inner else replace(cast(Any, self), inner=inner)

    def init(self, task: Task, view: View) -> Any:
        return self.inner.init(task, view)
