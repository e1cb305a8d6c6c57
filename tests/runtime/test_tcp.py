"""Edges over TCP against neighbours and strangers that send anything, in one process."""

from __future__ import annotations

import hmac
import os
import select
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from subprocess import PIPE, Popen

import msgspec
import networkx as nx
import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.core.mailbox import Mailbox
from dmtl.network.topology import Topology
from dmtl.runtime.links import addresses, contacts
from dmtl.runtime.links.addresses import address_of
from dmtl.runtime.links.arrivals import EACH, MOST, SEAT, Arrivals, Reached, ask, edge_key, reach
from dmtl.runtime.links.contacts import Contact, listen, read_contacts, write_contact
from dmtl.runtime.links.edges import LEFT, Edges
from dmtl.runtime.links.link import FORGED, Keyed, Link
from dmtl.runtime.tcp.host import KEYS, Answers, Orders, Question, Report

SIZE = 24
OURS, THEIRS = b"key of what the link sends", b"key of what it receives"
ONE, TWO = b"1" * SIZE, b"2" * SIZE


@pytest.fixture
def opened():
    """Closes what a test opens."""
    with ExitStack() as stack:
        yield stack


def frame(number: int, content: bytes, key: bytes = THEIRS) -> bytes:
    """The frame with that number; ``content`` is its kind and its payload."""
    return content + hmac.digest(key, number.to_bytes(8, "little") + content, "sha256")


def pair(opened: ExitStack, size: int = SIZE) -> tuple[Link, socket.socket]:
    """A link, and the socket of its other end."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        theirs = opened.enter_context(socket.create_connection(server.getsockname()))
        link = Link(Keyed(server.accept()[0], OURS, THEIRS), size)
        opened.callback(link.close)
        return link, theirs


def all_of(link: Link) -> list[bytes]:
    """Everything that arrives until the link fails."""
    found = []
    while not link.failure:
        message = link.receive()
        if message is not None:
            found.append(message)
    return found


def test_a_link_delivers_whole_messages_and_fails_at_the_first_byte_that_is_none(opened):
    link, neighbour = pair(opened)
    message = os.urandom(SIZE)
    neighbour.sendall(frame(0, b"\0" + message) + frame(1, b"\1\5\0") + frame(2, b"\0" + message) + b"\7 anything")
    assert all_of(link) == [message, message]
    assert (link.chain, link.failure) == (5, "sent something that is no message")


def test_a_link_takes_what_a_dead_neighbour_had_sent_and_no_half_message(opened):
    link, neighbour = pair(opened)
    message = os.urandom(SIZE)
    neighbour.sendall(frame(0, b"\0" + message) + frame(1, b"\0" + message)[:-1])
    neighbour.close()
    assert all_of(link) == [message]
    assert link.failure == "died"


@pytest.mark.parametrize(
    "second",
    [
        frame(0, b"\0" + ONE),
        frame(2, b"\0" + TWO),
        frame(1, b"\0" + TWO, OURS),
        frame(1, b"\1\5\0", b"key of another connection"),
        b"\2" + bytes(32),
    ],
    ids=["repeated", "ahead of its turn", "sent back", "heartbeat of another connection", "end without a key"],
)
def test_a_frame_out_of_its_place_ends_the_edge_and_nothing_of_it_or_after_it_is_used(opened, second):
    link, neighbour = pair(opened)
    neighbour.sendall(frame(0, b"\0" + ONE) + second + frame(1, b"\0" + TWO) + frame(2, b"\0" + TWO))
    assert all_of(link) == [ONE]
    assert (link.receive(), link.failure, link.chain, link.finished) == (None, FORGED, 0, False)


def test_a_change_of_any_byte_of_a_frame_is_noticed(opened):
    sound = frame(0, b"\0" + ONE)
    for place in range(len(sound)):
        link, neighbour = pair(opened)
        neighbour.sendall(sound[:place] + bytes([sound[place] ^ 1]) + sound[place + 1 :])
        assert (all_of(link), link.failure) == ([], FORGED)


def test_a_link_for_empty_messages_has_room_for_heartbeats_and_tags_what_it_sends(opened):
    link, neighbour = pair(opened, 0)
    neighbour.sendall(frame(0, b"\1\5\0") + frame(1, b"\0"))
    assert (link.wait(30), link.chain) == (b"", 5)
    link.send(b"")
    link.finish()
    assert neighbour.recv(66, socket.MSG_WAITALL) == frame(0, b"\0", OURS) + frame(1, b"\2", OURS)


@pytest.mark.slow
def test_a_message_above_two_gibibytes_arrives(opened):
    size = 2**31 + 5
    if os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") < 8 * size:
        pytest.skip("it needs 16 GiB of memory")
    link, theirs = pair(opened, size)
    other = Link(opened.enter_context(Keyed(theirs, THEIRS, OURS)), size)
    other.send(b"ends".rjust(size, b"\0"))
    while (message := link.receive()) is None:
        assert not link.failure
        other.progress()
    assert (len(message), message[-4:]) == (size, b"ends")


def test_a_flood_stays_with_its_sender(opened):
    link, neighbour = pair(opened)
    neighbour.setblocking(False)
    taken = 0
    with suppress(BlockingIOError):
        while taken < 10**9:
            taken += neighbour.send(bytes(10**6))
            link.progress()
    assert taken < 10**9
    assert len(link._incoming) < 10 * SIZE


def arrivals(opened: ExitStack, address: str = "127.0.0.1") -> tuple[Arrivals, Contact]:
    listener, contact = listen(address)
    door = Arrivals(listener, contact, 1, "same")
    opened.callback(door.close)
    return door, contact


def knock(door: Arrivals, contact: Contact, rank: int, identity: str = "same", key: bytes = b"") -> Reached | None:
    """Take the first two steps of the handshake."""
    with ThreadPoolExecutor() as pool:
        call = pool.submit(reach, contact, key or edge_key(contact.key, rank), rank, 1, identity, 30.0)
        while not call.done():
            assert door.proven({2, 3}) == []
        return call.result()


def arrive(door: Arrivals, contact: Contact, rank: int, identity: str = "same", key: bytes = b"") -> list[int]:
    """Let ``rank`` ask to be taken in; return the ranks that have proven themselves and got a message each way."""
    if not (reached := knock(door, contact, rank, identity, key)):
        return []
    with ThreadPoolExecutor() as pool, reached.connection:
        answer = pool.submit(ask, reached)
        while not answer.done():
            for found, connection, secret in door.proven({2, 3}):
                with connection:
                    connection.sendall(door.welcome(secret, found, 17))
                    assert answer.result(30) == 17
                    inside, outside = Link(connection, SIZE), Link(reached.connection, SIZE)
                    inside.send(ONE)
                    outside.send(TWO)
                    assert (outside.wait(30), inside.wait(30)) == (ONE, TWO)
                return [found]
        return []


def connect(opened: ExitStack, contact: Contact) -> socket.socket:
    return opened.enter_context(socket.create_connection((contact.hosts[0], contact.port), 30))


def heard(door: Arrivals, visitor: socket.socket) -> bytes:
    """What the port says next to a visitor, which it does not take in; empty if it hangs up."""
    while not select.select([visitor], [], [], 0.001)[0]:
        assert door.proven({2, 3}) == []
    with suppress(ConnectionResetError):
        return visitor.recv(1000)
    return b""


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_only_an_expected_rank_with_its_own_key_and_the_same_experiment_is_taken_in(opened, address):
    if address not in [found for _, found in addresses.interfaces()]:
        pytest.skip(f"this host has no {address}")
    door, contact = arrivals(opened, address)
    assert arrive(door, contact, 2) == [2]
    assert arrive(door, contact, 2, "another experiment") == []
    assert arrive(door, contact, 2, key=edge_key(contact.key, 3)) == []
    stranger = connect(opened, contact)
    stranger.sendall(os.urandom(10_000))
    assert heard(door, stranger) == b""
    assert arrive(door, contact, 3) == [3]


def test_silent_strangers_cost_few_sockets_and_keep_no_neighbour_out(opened):
    door, contact = arrivals(opened)
    before = len(os.listdir("/dev/fd"))
    for _ in range(3 * MOST):
        connect(opened, contact)
    for _ in range(3):
        door.proven({2})
        assert len(os.listdir("/dev/fd")) - before == 3 * MOST + MOST
    assert arrive(door, contact, 2) == [2]


def test_a_recorded_handshake_opens_nothing_and_its_copies_are_few(opened, monkeypatch):
    door, contact = arrivals(opened)
    said, send = [], socket.socket.sendall
    with monkeypatch.context() as patch:
        patch.setattr(socket.socket, "sendall", lambda self, record: (said.append(record), send(self, record))[1])
        assert arrive(door, contact, 2) == [2]
    hello, challenge, proof, _ = said
    for reflect in (False, True):
        again = connect(opened, contact)
        again.sendall(hello)
        answer = heard(door, again)
        assert len(answer) == len(challenge)
        again.sendall(answer[-32:] if reflect else proof)
        assert heard(door, again) == b""
    for _ in range(5 * EACH):
        again = connect(opened, contact)
        again.sendall(hello)
        assert heard(door, again)
    assert len(door._open) == EACH
    assert arrive(door, contact, 2) == [2]


def test_the_first_round_of_an_edge_cannot_be_changed_on_the_way(opened):
    door, contact = arrivals(opened)
    reached = knock(door, contact, 2)
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(ask, reached)
        while not (found := door.proven({2})):
            pass
        ((_, connection, secret),) = found
        with connection:
            connection.sendall(b"\x12" + door.welcome(secret, 2, 17)[1:])
            assert answer.result(30) is None


def test_an_address_at_which_somebody_else_answers_is_passed_over(opened):
    door, contact = arrivals(opened)
    other = opened.enter_context(socket.create_server(("127.0.0.2", contact.port)))
    both = Contact(("127.0.0.2", "127.0.0.1"), contact.port, contact.key, contact.machine)
    with ThreadPoolExecutor() as pool:
        pool.submit(lambda: opened.enter_context(other.accept()[0]).sendall(bytes(64)))
        assert arrive(door, both, 2) == [2]


DEVICES = [("lo", "127.0.0.1"), ("docker0", "172.17.0.1"), ("ib0", "10.1.2.3"), ("ib1", "fd00::3")]


def test_the_interface_is_a_device_or_a_network_and_by_default_loopback_on_one_machine(monkeypatch):
    monkeypatch.setattr(addresses, "interfaces", lambda: DEVICES)
    given = ("auto", "all", "ib0", "10.1.0.0/16", "10.1.2.3", "ib1", "fd00::/8")
    chosen = ["", "10.1.2.3", "10.1.2.3", "10.1.2.3", "fd00::3", "fd00::3"]
    assert [address_of(one, True) for one in given] == ["127.0.0.1", *chosen]
    assert [address_of(one, False) for one in given] == ["", *chosen]
    with pytest.raises(ConfigError, match=r"'eth7'.*ib0 \(10.1.2.3\)"):
        address_of("eth7", True)
    with pytest.raises(ConfigError, match="other hosts cannot reach"):
        address_of("lo", False)


def test_an_address_that_leads_back_to_this_host_is_no_way_to_another(monkeypatch):
    monkeypatch.setattr(contacts, "interfaces", lambda: DEVICES)
    assert Contact(("127.0.0.1", "172.17.0.1", "10.1.2.4"), 1, "", "another").routes() == ["10.1.2.4"]


def test_contacts_are_those_of_all_hosts_of_a_rank_and_only_from_private_files(tmp_path, monkeypatch):
    first, second, planted = (Contact(("127.0.0.1",), port, "ab") for port in (1, 2, 3))
    for host, contact in {"anna": first, "bert": second, "carl": planted}.items():
        monkeypatch.setattr(contacts, "host", lambda host=host: host)
        for rank, entry in ((0, contact), (1, contact), (1, None)):
            write_contact(tmp_path, rank, entry)
    (tmp_path / ".carl.contacts").chmod(0o666)
    with (tmp_path / ".anna.contacts").open("a") as file:
        file.write('{"rank": 0, "contact": {"hosts": ["a.name"], "port": 1, "key": "ab"}}\n')
        file.write('{"rank": 0, "contact": {"hosts": ["::1"], "port": 99999, "key": "ab"}}\n')
        file.write('{"rank": 0, "contact": {"hosts": ["::1"], "port": 1, "key": "no digits"}}\n')
    assert read_contacts(tmp_path, {0, 1}) == {0: [first, second]}


def test_a_neighbour_that_stops_or_floods_is_silent_and_the_round_goes_on(opened):
    graph = nx.complete_graph(4)
    view = Topology(graph, np.full((4, 4), 0.25)).view(0, 0)
    mailbox = Mailbox(view, (1, 3))
    lost = []
    edges = Edges(view, mailbox, arrivals(opened)[0], 0.3, lambda rank, loss: lost.append((rank, loss.why)))
    others = {}
    for rank in (1, 2, 3):
        link, others[rank] = pair(opened)
        edges.add(rank, link, 0)
    mailbox.clear()
    others[1].sendall(frame(0, b"\0" + np.array([1.0, 2.0, 3.0]).tobytes()))
    others[2].sendall(frame(0, b"\2"))
    edges.receive((1, 2, 3), 0)  # rank 3 sends nothing
    assert lost[0] == (2, LEFT)
    assert lost[1][0] == 3
    assert "did not answer" in lost[1][1]
    inbox = mailbox.open()
    assert inbox.age.tolist() == [0, -1, -1]
    assert inbox.messages[0, 0].tolist() == [1.0, 2.0, 3.0]


def test_a_rank_of_ten_thousand_starts_and_gets_the_keys_of_its_own_edges_only(tmp_path):
    """The rank is a stand-in for ``dmtl run`` in the folder of the job, and the test is the launcher."""
    (tmp_path / "dmtl").mkdir()
    (tmp_path / "dmtl" / "__init__.py").touch()
    (tmp_path / "dmtl" / "__main__.py").write_text(
        "import json, os, socket\n"
        f"relay = socket.socket(fileno=json.loads(os.environ[{SEAT!r}])['relay'])\n"
        f"relay.sendall({msgspec.json.encode(Question(KEYS, b'[6, 9999]'))} + b'\\n')\n"
        "open('answer', 'wb').write(relay.makefile('rb').readline())\n"
    )
    keys = {rank: os.urandom(32).hex() for rank in range(10_000)}
    orders = Orders([7], len(keys), [], str(tmp_path), {"PYTHONPATH": str(tmp_path)})
    ports = {"contacts": {rank: {"key": key} for rank, key in keys.items()}}
    with Popen([sys.executable, "-m", "dmtl.runtime.tcp.host"], stdin=PIPE, stdout=PIPE) as host:
        host.stdin.write(msgspec.json.Encoder().encode_lines([orders, ports]))
        host.stdin.flush()
        assert msgspec.json.decode(host.stdout.readlines()[-1], type=Report) == Report(7)
    found = msgspec.json.decode((tmp_path / "answer").read_bytes(), type=Answers).facts
    assert found == [bytes.fromhex(keys[7]), edge_key(keys[6], 7), edge_key(keys[9999], 7)]
