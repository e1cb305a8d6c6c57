"""The settings of a loop's runs and of their baselines."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any

from dmtl.core.errors import ConfigError
from dmtl.inputs.places import run_checks
from dmtl.network.generators.common import DisconnectedDrawError
from dmtl.peer.join import LOCAL, resolve_method
from dmtl.planner.stages.network import build_network
from dmtl.settings.config import parse_config
from dmtl.settings.settings import normalise_specs
from dmtl.settings.specs import Given
from dmtl.settings.stored_code import list_import_paths
from dmtl.study._loop.definition import StudiedLoop
from dmtl.study._stated import format_setting


def adapt_to_loop(
    settings: Mapping[str, Any], loop: StudiedLoop, labels: Mapping[str, Any], omitted_keys: Collection[str]
) -> dict[str, Any]:
    """Return the raw configuration of a loop's run. The loop's own values of the ``omitted_keys`` will not count."""
    ranks = str(settings.get("ranks", 0))
    if not (ranks.isdecimal() and int(ranks)):
        raise ConfigError(f"dmtl cannot know how many ranks {loop.label} needs. Give their number, as in --ranks 4.")
    specs = {key: normalise_specs(key, value) for key, value in settings.items() if key != "data"}
    if "attack" in omitted_keys:
        specs.setdefault("byzantine", [])
    return specs | {"ranks": int(ranks), "data": loop.make_data_spec(labels) | {"omitted": sorted(omitted_keys)}}


def get_method(raw_config: Mapping[str, Any]) -> Any:
    """Return the method of a run as ``join`` takes it, or None if the loop chooses it."""
    spec = raw_config.get("algorithm")
    return spec.component if isinstance(spec, Given) else format_setting(spec) or None


def make_lone_config(raw_config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings with which the ranks of a run learn alone, with the same seed and arguments."""
    settings = {key: raw_config[key] for key in ("ranks", "seed")}
    return settings | {"data": {**raw_config["data"], "omitted": []}, "algorithm": {"name": LOCAL}}


def check_cell(raw_config: Mapping[str, Any]) -> None:
    """Raise ConfigError for a method or network that no loop can have, and for code that may not run."""
    for import_path in list_import_paths(raw_config):  # The ranks cannot ask for consent.
        run_checks(import_path)
    if method := get_method(raw_config):
        resolve_method(method)
    config = parse_config(raw_config)
    if any(group.poison for group in config.byzantine):
        raise ConfigError("the attack changes rows, which your own loop reads. Give an attack on messages.")
    if "topology" in raw_config or raw_config.get("byzantine"):
        with suppress(DisconnectedDrawError):  # It fails only the runs of its seed.
            build_network(config, raw_config["ranks"])
