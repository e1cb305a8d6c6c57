"""What the options of ``dmtl launch`` mean for each host."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

from dmtl.cli._host_connections import Host
from dmtl.cli.hosts import parse_hosts
from dmtl.core.errors import ConfigError

__all__ = ["lay_out", "names_absent_files"]


def lay_out(
    ranks: int | None, hosts: str | None, ports: Sequence[str], folders: Sequence[str], pythons: Sequence[str]
) -> list[Host]:
    """Return the hosts in the order of their ranks; raise ConfigError for a wrong option."""
    if (ranks is None) == (hosts is None):
        raise ConfigError("launch needs -n RANKS or --hosts HOST:RANKS,..., and not both.")
    sizes = {"": ranks or 0} if hosts is None else parse_hosts(hosts)
    port = _by_host("--port", ports, sizes)
    folder = _by_host("--workdir", folders, sizes)
    python = _by_host("--python", pythons, sizes)
    return [Host(name, size, _port(port[name], size), folder[name], python[name]) for name, size in sizes.items()]


def _by_host(option: str, values: Sequence[str], hosts: Collection[str]) -> dict[str, str]:
    """Return the value of an option for each host, empty where it has none; one with HOST= has precedence."""
    common = ""
    own = {}
    for text in values:
        host, equals, value = text.partition("=")
        if not equals or "/" in host:
            common = text
        elif host and host in hosts:
            own[host] = value
        else:
            names = ", ".join(hosts) or "none"
            raise ConfigError(f"{option} is {text!r}, and {host!r} is not in --hosts, which names {names}.")
    return {host: own.get(host, common) for host in hosts}


def _port(text: str, ranks: int) -> int:
    highest = 2**16 - ranks
    if text and not (text.isdecimal() and int(text) <= highest):
        raise ConfigError(f"--port is {text!r}. For {ranks} ranks on a host it is a number up to {highest}; 0: any.")
    return int(text or 0)


def names_absent_files(flags: dict[str, Any]) -> bool:
    """Return whether the settings are in files that the launcher's folder lacks; the hosts then read their own."""
    return any(flags.get(key) and not Path(flags[key]).expanduser().exists() for key in ("config", "resume"))
