"""Checks of the settings of attacks."""

from __future__ import annotations

from collections.abc import Iterable

from dmtl.core.errors import ConfigError


def check_choice(attack: str, key: str, value: str, allowed_values: Iterable[str]) -> None:
    """Raise ConfigError unless ``value``, the setting ``key`` of an attack, is one of ``allowed_values``."""
    choices = list(allowed_values)
    if value not in choices:
        raise ConfigError(f"'{attack}' has {key}={value!r}. {key} is one of {', '.join(choices)}.")


def check_factor(attack: str, key: str, value: float, meaning: str = "a factor") -> None:
    """Raise ConfigError unless ``value`` is finite and at least 0."""
    if not 0 <= value < float("inf"):
        raise ConfigError(f"'{attack}' has {key}={value}. {key} is {meaning}, finite and at least 0.")


def check_finite(attack: str, key: str, value: float, meaning: str) -> None:
    """Raise ConfigError unless ``value`` is finite."""
    if not abs(value) < float("inf"):
        raise ConfigError(f"'{attack}' has {key}={value}. {key} is {meaning}, a finite number.")
