"""The addresses of this host, and the port that a rank opens on one of them or on all."""

from __future__ import annotations

import fcntl
import hashlib
import os
import socket
import struct
from contextlib import suppress
from ipaddress import IPv6Address, ip_address, ip_network
from pathlib import Path

from dmtl.core.errors import ConfigError, TransportError

__all__ = [
    "ALL",
    "AUTO",
    "RANK_ASSIGNMENT",
    "address_of",
    "interfaces",
    "is_loopback",
    "machine",
    "open_port",
    "source_address",
]

RANK_ASSIGNMENT = "DMTL_SEAT"
"""Environment variable that tells a rank its place in a network without MPI."""
AUTO = "auto"
ALL = "all"
"""values of the setting ``interface`` that name none"""
BACKLOG = 1024

_GET_ADDRESS = 0x8915
"""request of Linux for the IPv4 address of a network device"""


def machine() -> str:
    """Return 14 hexadecimal digits that are equal for the processes which reach each other on loopback."""
    try:
        name = f"{Path('/proc/sys/kernel/random/boot_id').read_text()} {os.stat('/proc/self/ns/net').st_ino}"
    except OSError:  # Only Linux has this.
        name = socket.gethostname()
    return hashlib.sha256(name.encode()).hexdigest()[:14]


def interfaces() -> list[tuple[str, str]]:
    """Return (device, address) for the addresses of this host, those of IPv4 first."""
    addresses = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with suppress(OSError):  # The device has no IPv4 address.
                answer = fcntl.ioctl(probe, _GET_ADDRESS, struct.pack("256s", name.encode()))
                addresses.append((name, socket.inet_ntoa(answer[20:24])))
    with suppress(OSError):  # The host has no IPv6.
        for line in Path("/proc/net/if_inet6").read_text().splitlines():
            digits, *_, name = line.split()
            if not (address := IPv6Address(int(digits, 16))).is_link_local:  # Another host could not name its link.
                addresses.append((name, str(address)))
    return addresses


def is_loopback(address: str) -> bool:
    """Return whether an address leads to the host that uses it."""
    return ip_address(address).is_loopback


def address_of(interface: str, one_machine: bool) -> str:
    """Return the address to listen on for the setting ``interface``, empty for all; raise ConfigError if there is none.

    ``one_machine``: all ranks of the job are on this one.
    """
    if interface in (AUTO, ALL):
        return "127.0.0.1" if interface == AUTO and one_machine else ""
    here = interfaces()
    try:
        network = ip_network(interface, strict=False)
        matches = [address for _, address in here if ip_address(address) in network]
    except ValueError:
        matches = [address for name, address in here if name == interface]
    if not matches:
        has = ", ".join(f"{name} ({address})" for name, address in here)
        raise ConfigError(
            f"--interface is {interface!r}, and {socket.gethostname()} has no such address: it has {has}. "
            f"Give a device that all hosts have, a network such as 10.1.0.0/16, {ALL} or {AUTO}."
        )
    if is_loopback(matches[0]) and not one_machine:
        raise ConfigError(
            f"--interface is {interface!r}, which other hosts cannot reach, and the job has several. "
            f"Give a device of their common network, or {AUTO}."
        )
    return matches[0]


def source_address(destination: str) -> str:
    """Return the address from which this host reaches another one, empty if it has no route; sends nothing."""
    family = socket.AF_INET6 if ":" in destination else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((destination, 1))
        return str(probe.getsockname()[0])
    return ""


def open_port(address: str, port: int = 0) -> tuple[socket.socket, tuple[str, ...]]:
    """Listen on an address, empty for all; return the socket and its addresses. Raises TransportError.

    With ``port`` 0 the system chooses one.
    """
    both = not address and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if both or ":" in address else socket.AF_INET
    try:
        listener = socket.create_server((address, port), family=family, backlog=BACKLOG, dualstack_ipv6=both)
    except OSError as error:
        which = f"port {port}" if port else "a port"
        raise TransportError(
            f"{socket.gethostname()} cannot open {which} on {address or 'its addresses'}: "
            f"{os.strerror(error.errno) if error.errno else error}. Give another {'--port' if port else '--interface'}."
        ) from None
    if address:
        return listener, (address,)
    outer = [
        candidate for _, candidate in interfaces() if not is_loopback(candidate) and (both or ":" not in candidate)
    ]
    return listener, ("127.0.0.1", *outer)
