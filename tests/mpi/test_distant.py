"""What a job does for distant hosts: the settings of Open MPI, its advice, sleep, and two messages in flight."""

from __future__ import annotations

import sys
from threading import Event
from unittest.mock import Mock

import networkx as nx
import numpy as np
import pytest

from dmtl.core.mailbox import Mailbox
from dmtl.mpi import stalls, world
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.runtime.links.failures import log_stall

TWO_HOSTS = {"OMPI_COMM_WORLD_SIZE": "4", "OMPI_COMM_WORLD_LOCAL_SIZE": "2"}
HAN = "OMPI_MCA_coll_han_priority"


def test_the_settings_of_the_user_come_first():
    assert world._choose_collectives(TWO_HOSTS)[HAN] == "0"
    assert HAN not in world._choose_collectives(TWO_HOSTS | {HAN: "50"})
    assert not world._choose_collectives(TWO_HOSTS | {"OMPI_MCA_coll": "^ucc"})


@pytest.mark.parametrize("place", [".openmpi/mca-params.conf", "openmpi-mca-params.conf", "environment"])
def test_a_setting_that_overrides_the_interface_is_named(place, tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(world, "choose_listen_address", Mock(return_value="192.0.2.1"))
    monkeypatch.setattr(world, "list_interfaces", lambda: [("eth0", "192.0.2.1")])
    environment = TWO_HOSTS | {"OPAL_SYSCONFDIR": str(tmp_path)}
    (tmp_path / ".openmpi").mkdir()
    (tmp_path / place).write_text("# btl_tcp_if_exclude = docker0\n")
    assert world._select_interface("eth0", environment) == {"OMPI_MCA_btl_tcp_if_include": "eth0"}
    (tmp_path / place).write_text("pml = ob1\nbtl_tcp_if_exclude = docker0\n")
    if place == "environment":
        environment["OMPI_MCA_btl_tcp_if_exclude"] = "docker0"
    assert not world._select_interface("eth0", environment)
    assert "btl_tcp_if_exclude=docker0 in " in caplog.text
    assert place in caplog.text


def test_a_time_out_between_hosts_points_to_their_releases(monkeypatch):
    for name, value in TWO_HOSTS.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(stalls, "PAUSE", 0.001)
    monkeypatch.setattr(stalls, "end_job", lambda reason, _: sys.exit(reason))
    monkeypatch.setitem(sys.modules, "dmtl.mpi.roll_call", Mock())  # It would start MPI.
    with pytest.raises(SystemExit, match="different releases of dmtl"):
        stalls._watch_wait(Event(), 0.0, is_mpi_init=False)


def test_an_unknown_interface_gets_a_warning(caplog):
    assert not world._select_interface("nowhere0", TWO_HOSTS)
    assert "MPI uses all interfaces, because --interface is 'nowhere0'" in caplog.text


def test_only_silence_in_round_0_on_several_hosts_points_to_the_interfaces(caplog, monkeypatch):
    log_stall(0, 60, [1], 0)
    for name, value in TWO_HOSTS.items():
        monkeypatch.setenv(name, value)
    log_stall(0, 60, [1], 0)
    log_stall(0, 60, [1], 1)
    assert ["--interface" in message for message in caplog.messages] == [False, True, False]


def send_once_the_receiver_sleeps():
    from dmtl.mpi.requests import Connections

    comm = world.start_mpi()
    graph = nx.complete_graph(3)
    view = Topology(graph, metropolis(graph)).view(comm.rank)
    connections = Connections(comm.Dup(), view, Mailbox(view, (1, 2)))
    barriers = []
    if comm.rank:
        comm.Ibarrier().Wait()
        barriers.append(None)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dmtl.runtime.links._clock.sleep", lambda _: barriers or barriers.append(comm.Ibarrier()))
        connections.wait(connections.start(view.sources, view.targets, False))
    if not comm.rank:
        barriers[0].Wait()
    connections.close()


@pytest.mark.mpi
def test_a_long_wait_sleeps(shared_job):
    shared_job(3, send_once_the_receiver_sleeps)


def read_after_three_sends():
    from mpi4py import MPI

    from dmtl.mpi.remote import Incoming, Outgoing

    comm = MPI.COMM_SELF.Dup()
    sender = Outgoing(comm, 0, (1, 1), float, lanes=2)
    receiver = Incoming(comm, 0, (1, 1), float, lanes=2)
    for number in (1.0, 2.0, 3.0):
        sender.send(np.array([[number]]))
    message = np.zeros((1, 1))
    receiver.read(message)
    sender.progress()
    first_number = message.item()
    receiver.read(message)
    return first_number, message.item(), receiver.describe_failure()


@pytest.mark.mpi
def test_two_lanes_carry_two_messages_at_a_time(shared_job):
    assert shared_job(3, read_after_three_sends)[0] == (2.0, 3.0, "")
