"""Edges over TCP against neighbours and strangers that send anything, in one process."""

from __future__ import annotations

import hmac
import os
import select
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import networkx as nx
import numpy as np
import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from dmtl.core.errors import ConfigError
from dmtl.core.mailbox import Mailbox
from dmtl.network.topology import Topology
from dmtl.runtime.links import addresses, contacts
from dmtl.runtime.links._connector import Connector
from dmtl.runtime.links.addresses import choose_listen_address
from dmtl.runtime.links.arrivals import MAX_ANONYMOUS, MAX_PER_RANK, RETURNING, Arrivals, Reached, connect_to_neighbour
from dmtl.runtime.links.contacts import AddressBook, Contact, listen
from dmtl.runtime.links.edges import LEFT, Edges
from dmtl.runtime.links.failures import DROPPED
from dmtl.runtime.links.link import FORGED, Keyed, Link

SIZE = 24
OURS, THEIRS = b"key of what the link sends", b"key of what it receives"
ONE, TWO = b"1" * SIZE, b"2" * SIZE
KEYS = {2: b"key of the edge from 1 to 2", 3: b"key of the edge from 1 to 3"}


@pytest.fixture
def opened():
    """Closes what a test opens."""
    with ExitStack() as stack:
        yield stack


def frame(number: int, content: bytes, key: bytes = THEIRS) -> bytes:
    """The frame with that number; ``content`` is its kind and its payload."""
    cipher = AESGCM(hmac.digest(key, b"dmtl AES-256-GCM key", "sha256"))
    return content[:1] + cipher.encrypt((1 + number).to_bytes(12, "little"), content[1:], content[:1])


def pair(opened: ExitStack, size: int = SIZE) -> tuple[Link, socket.socket]:
    """A link, and the socket of its other end."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        theirs = opened.enter_context(socket.create_connection(server.getsockname()))
        link = Link(Keyed(server.accept()[0], OURS, THEIRS), size)
        opened.callback(link.close)
        return link, theirs


def all_of(link: Link) -> list[bytes]:
    """Everything that arrives until the link fails."""
    messages = []
    while not link.failure:
        message = link.receive()
        if message is not None:
            messages.append(message)
    return messages


def test_a_link_delivers_whole_messages_and_fails_at_the_first_byte_that_is_none(opened):
    link, neighbour = pair(opened)
    message = os.urandom(SIZE)
    neighbour.sendall(frame(0, b"\0" + message) + frame(1, b"\1\5\0") + frame(2, b"\0" + message) + b"\7 anything")
    assert all_of(link) == [message, message]
    assert (link.chain_length, link.failure) == (5, "sent something that is no message")


def test_a_short_message_is_filled_up_and_no_announcement_makes_room_for_a_long_one(opened):
    link, neighbour = pair(opened)
    short, long = (b"\4" + length.to_bytes(8, "little") for length in (2, SIZE + 1))
    contents = [short, b"\0ab", long, b"\0" + ONE, b"\0" + TWO + b"2"]
    neighbour.sendall(b"".join(frame(number, content) for number, content in enumerate(contents)))
    assert (all_of(link), link.failure) == ([b"ab" + bytes(SIZE - 2), ONE], FORGED)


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
    assert (link.receive(), link.failure, link.chain_length, link.finished) == (None, FORGED, 0, False)


def test_a_change_of_any_byte_of_a_frame_is_noticed(opened):
    sound = frame(0, b"\0" + ONE)
    for offset in range(len(sound)):
        link, neighbour = pair(opened)
        neighbour.sendall(sound[:offset] + bytes([sound[offset] ^ 1]) + sound[offset + 1 :])
        assert (all_of(link), link.failure) == ([], FORGED)


def test_a_link_for_empty_messages_has_room_for_heartbeats_and_authenticates_what_it_sends(opened):
    link, neighbour = pair(opened, 0)
    neighbour.sendall(frame(0, b"\1\5\0") + frame(1, b"\0"))
    assert (link.wait(30), link.chain_length) == (b"", 5)
    link.send(b"")
    link.finish()
    assert neighbour.recv(34, socket.MSG_WAITALL) == frame(0, b"\0", OURS) + frame(1, b"\2", OURS)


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
    door = Arrivals(listener, AddressBook(1, contact, KEYS), "same")
    opened.callback(door.close)
    return door, contact


def knock(door: Arrivals, contact: Contact, rank: int, identity: str = "same", key: bytes = b"") -> Reached | None:
    """Take the first two steps of the handshake."""
    with ThreadPoolExecutor() as pool:
        call = pool.submit(connect_to_neighbour, contact, key or KEYS[rank], rank, 1, identity, 30.0)
        while not call.done():
            assert door.poll_callers({2, 3}) == []
        return call.result()


def arrive(door: Arrivals, contact: Contact, rank: int, identity: str = "same", key: bytes = b"") -> list[int]:
    """Let ``rank`` ask to be taken in; return the ranks that have proven themselves and got a message each way."""
    if not (reached := knock(door, contact, rank, identity, key)):
        return []
    with reached.connection:
        reached.send_offer(11, 5000)
        while not (proven := door.poll_callers({2, 3})):
            pass
        (arrival,) = proven
        with arrival.connection:
            door.accept_offer(arrival, 17)
            assert (arrival.round, arrival.port, answer_of(reached)) == (11, 5000, 17)
            inside, outside = Link(arrival.connection, SIZE), Link(reached.connection, SIZE)
            inside.send(ONE)
            outside.send(TWO)
            assert (outside.wait(30), inside.wait(30)) == (ONE, TWO)
        return [arrival.rank]


def answer_of(reached: Reached) -> int:
    while (round := reached.read_answer()) is None:
        pass
    return round


def connect(opened: ExitStack, contact: Contact) -> socket.socket:
    return opened.enter_context(socket.create_connection((contact.hosts[0], contact.port), 30))


def heard(door: Arrivals, visitor: socket.socket) -> bytes:
    """What the port says next to a visitor, which it does not take in; empty if it hangs up."""
    while not select.select([visitor], [], [], 0.001)[0]:
        assert door.poll_callers({2, 3}) == []
    with suppress(ConnectionResetError):
        return visitor.recv(1000)
    return b""


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_only_an_expected_rank_with_its_own_key_and_the_same_experiment_is_taken_in(opened, address):
    if address not in [local for _, local in addresses.list_interfaces()]:
        pytest.skip(f"this host has no {address}")
    door, contact = arrivals(opened, address)
    assert arrive(door, contact, 2) == [2]
    assert arrive(door, contact, 2, "another experiment") == []
    assert arrive(door, contact, 2, key=KEYS[3]) == []
    stranger = connect(opened, contact)
    stranger.sendall(os.urandom(10_000))
    assert heard(door, stranger) == b""
    assert arrive(door, contact, 3) == [3]


def test_silent_strangers_cost_few_sockets_and_keep_no_neighbour_out(opened):
    door, contact = arrivals(opened)
    before = len(os.listdir("/dev/fd"))
    for _ in range(3 * MAX_ANONYMOUS):
        connect(opened, contact)
    for _ in range(3):
        door.poll_callers({2})
        assert len(os.listdir("/dev/fd")) - before == 3 * MAX_ANONYMOUS + MAX_ANONYMOUS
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
        again.sendall(proof[:-32] + answer[-32:] if reflect else proof)
        assert heard(door, again) == b""
    for _ in range(5 * MAX_PER_RANK):
        again = connect(opened, contact)
        again.sendall(hello)
        assert heard(door, again)
    assert len(door._visitors) == MAX_PER_RANK
    assert arrive(door, contact, 2) == [2]


@pytest.mark.parametrize("changed", ["offer", "answer"])
def test_the_first_round_of_an_edge_cannot_be_changed_on_the_way(opened, monkeypatch, changed):
    door, contact = arrivals(opened)
    reached = knock(door, contact, 2)
    opened.enter_context(reached.connection)
    if changed == "answer":
        reached.send_offer(11, 5000)
        while not (proven := door.poll_callers({2})):
            pass
        opened.enter_context(proven[0].connection)
    send = socket.socket.sendall
    monkeypatch.setattr(socket.socket, "sendall", lambda self, record: send(self, b"\x12" + record[1:]))
    if changed == "offer":
        reached.send_offer(11, 5000)
        assert heard(door, reached.connection) == b""
    else:
        door.accept_offer(proven[0], 17)
        with pytest.raises(ConnectionError, match="not authentic"):
            answer_of(reached)


def test_an_address_at_which_somebody_else_answers_is_passed_over(opened):
    door, contact = arrivals(opened)
    other = opened.enter_context(socket.create_server(("127.0.0.2", contact.port)))
    both = Contact(("127.0.0.2", "127.0.0.1"), contact.port, contact.machine)
    with ThreadPoolExecutor() as pool:
        pool.submit(lambda: opened.enter_context(other.accept()[0]).sendall(bytes(64)))
        assert arrive(door, both, 2) == [2]


DEVICES = [("lo", "127.0.0.1"), ("docker0", "172.17.0.1"), ("ib0", "10.1.2.3"), ("ib1", "fd00::3")]


def test_the_interface_is_a_device_or_a_network_and_by_default_loopback_on_one_machine(monkeypatch):
    monkeypatch.setattr(addresses, "list_interfaces", lambda: DEVICES)
    given = ("auto", "all", "ib0", "10.1.0.0/16", "10.1.2.3", "ib1", "fd00::/8")
    chosen = ["", "10.1.2.3", "10.1.2.3", "10.1.2.3", "fd00::3", "fd00::3"]
    assert [choose_listen_address(one, True) for one in given] == ["127.0.0.1", *chosen]
    assert [choose_listen_address(one, False) for one in given] == ["", *chosen]
    with pytest.raises(ConfigError, match=r"'eth7'.*ib0 \(10.1.2.3\)"):
        choose_listen_address("eth7", True)
    with pytest.raises(ConfigError, match="other hosts cannot reach"):
        choose_listen_address("lo", False)


def test_an_address_that_leads_back_to_this_host_is_no_way_to_another(monkeypatch):
    monkeypatch.setattr(contacts, "list_interfaces", lambda: DEVICES)
    assert Contact(("127.0.0.1", "172.17.0.1", "10.1.2.4"), 1, "another").list_routes() == ["10.1.2.4"]


def test_an_address_book_returns_from_its_own_folder_and_only_from_private_files(tmp_path, monkeypatch):
    own, second, third, planted = (Contact(("127.0.0.1",), port) for port in (1, 2, 3, 4))
    monkeypatch.setattr(contacts, "get_host_prefix", lambda: "anna")
    book = AddressBook(1, own, dict(KEYS), {2: [second], 3: [third]})
    book.store_in(tmp_path, {2, 3})
    book.record_move(3, "127.0.0.2", 33)
    book.record_departure()
    monkeypatch.setattr(contacts, "get_host_prefix", lambda: "carl")
    AddressBook(2, planted, {1: b"planted"}).store_in(tmp_path, {1})
    (tmp_path / ".carl.contacts").chmod(0o666)
    with (tmp_path / ".anna.contacts").open("a") as file:
        file.write('{"rank": 2, "contact": {"hosts": ["a.name"], "port": 1}, "keys": {"1": "YWJj"}}\n')
        file.write('{"rank": 2, "contact": {"hosts": ["::1"], "port": 99999}, "keys": {"1": "YWJj"}}\n')
    moved = Contact(("127.0.0.2",), 33, addresses.compute_machine_id())
    assert AddressBook.read(tmp_path, 1, {2, 3}) == AddressBook(1, own, KEYS, {2: [second], 3: [moved, third]})
    assert (tmp_path / ".anna.contacts").stat().st_mode & 0o777 == 0o600


def test_in_a_shared_folder_a_new_rank_finds_its_keys_and_the_neighbours_that_have_not_left(tmp_path):
    books = [AddressBook(rank, Contact(("127.0.0.1",), 10 + rank)) for rank in range(3)]
    for book in books:
        book.store_in(tmp_path, {7} if book.rank < 2 else {8})
    books[1].record_departure()
    new = AddressBook.read(tmp_path, 7, {0, 1})
    assert (new.keys, new.contacts) == ({rank: books[rank].keys[7] for rank in (0, 1)}, {0: [books[0].own]})
    assert new.keys[0] != new.keys[1]


def test_a_neighbour_that_stops_or_floods_is_silent_and_the_round_goes_on(opened):
    graph = nx.complete_graph(4)
    view = Topology(graph, np.full((4, 4), 0.25)).view(0, 0)
    mailbox = Mailbox(view, (1, 3))
    lost = []
    connector = Connector(arrivals(opened)[0], 0.3)
    edges = Edges(view, mailbox, connector, 0.3, lambda rank, loss: lost.append((rank, loss.why)))
    others = {}
    for rank in (1, 2, 3):
        link, others[rank] = pair(opened)
        edges.add(rank, link, 0)
    mailbox.clear()
    others[1].sendall(frame(0, b"\0" + np.array([1.0, 2.0, 3.0]).tobytes()))
    others[2].sendall(frame(0, b"\2"))
    for rank in (1, 2):
        select.select([edges.links[rank]], [], [])
    edges.receive((1, 2, 3), 0)  # rank 3 sends nothing
    assert lost[0] == (2, LEFT)
    assert lost[1][0] == 3
    assert "did not answer" in lost[1][1]
    inbox = mailbox.open()
    assert inbox.age.tolist() == [0, -1, -1]
    assert inbox.messages[0, 0].tolist() == [1.0, 2.0, 3.0]


def test_a_neighbour_that_sends_and_never_reads_is_given_up(opened):
    view = Topology(nx.complete_graph(2), np.full((2, 2), 0.5)).view(0, 0)
    mailbox = Mailbox(view, (1, 2**22))  # more than sockets hold
    edges = Edges(view, mailbox, Connector(arrivals(opened)[0], 0.1), 0.1)
    edges.add(1, pair(opened, mailbox.sent.nbytes)[0], 0)
    edges.send([1], 0, False)
    edges.receive((), 0)
    assert "did not answer" in edges.lost[1].why


def test_a_rank_that_was_given_up_learns_that_its_neighbour_has_not_died(opened):
    link, theirs = pair(opened)
    other = Link(Keyed(theirs, THEIRS, OURS), SIZE)
    other.send(ONE)
    other.drop()
    for _ in range(3):
        link.send(TWO)
    assert (all_of(link), link.failure) == ([ONE], DROPPED)


def neighbours(opened: ExitStack, closed: int | None = None, last: int = 100) -> list[Connector]:
    """Ranks 0 and 1, whose edge may begin up to round ``last``; calls to the ``closed`` one are refused."""
    ports = [listen("127.0.0.1") for _ in range(2)]
    refusing = opened.enter_context(socket.socket())
    refusing.bind(("127.0.0.1", 0))
    wall = Contact(("127.0.0.1",), refusing.getsockname()[1], addresses.compute_machine_id())
    connectors = []
    for rank, (listener, own) in enumerate(ports):
        other = 1 - rank
        book = AddressBook(rank, own, {other: b"key"}, {other: [wall if other == closed else ports[other][1]]})
        connectors.append(Connector(Arrivals(listener, book, "same"), 0.0, lambda round: round <= last))
        opened.callback(connectors[-1].close)
    return connectors


def connected(opened: ExitStack, connectors: list[Connector], rounds: tuple[int, int]) -> list[tuple[int, bool]]:
    """Connect both ranks, check that they have the two ends of one link, and return what each has learnt."""
    ends = {}
    while len(ends) < 2:
        for rank in {0, 1} - ends.keys():
            connectors[rank].call([1 - rank])
            connectors[rank].offer_edges(rounds[rank])
            for end in connectors[rank].collect_connections([1 - rank], rounds[rank]):
                ends[rank] = end
    links = [Link(opened.enter_context(ends[rank].socket), SIZE) for rank in range(2)]
    links[0].send(ONE)
    links[1].send(TWO)
    assert (links[1].wait(30), links[0].wait(30)) == (ONE, TWO)
    assert not any(connector.has_open_offers for connector in connectors)
    return [(ends[rank].first, ends[rank].returns) for rank in range(2)]


@pytest.mark.parametrize("closed", [0, 1])
def test_an_edge_is_made_in_the_open_direction_from_the_later_round_on(opened, closed):
    assert connected(opened, neighbours(opened, closed), (40, 7)) == [(40, False), (40, False)]
    assert connected(opened, neighbours(opened, closed), (RETURNING, 7)) == [(7, False), (7, True)]


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_ranks_that_ask_each_other_at_the_same_time_get_one_edge(opened, order):
    connectors = neighbours(opened)
    while not all(connectors[rank].has_tried(1 - rank) for rank in order):
        for rank in order:
            connectors[rank].call([1 - rank])
            assert connectors[rank].collect_connections((), 0) == []
    for rank in order:
        connectors[rank].offer_edges((5, 9)[rank])
        assert connectors[rank].has_open_offers
    assert connected(opened, connectors, (5, 9)) == [(9, False), (9, False)]


def test_an_edge_that_would_begin_too_late_is_made_at_neither_end(opened):
    early, late = neighbours(opened, closed=0, last=50)
    while not early.failures:
        early.call_lost_neighbours([1], 10)
        assert early.collect_connections([1], 10) == late.collect_connections([0], 51) == []
