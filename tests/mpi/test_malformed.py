"""Attacks on the protocol in real jobs: each costs an edge at most, and models are those of the simulator."""

from __future__ import annotations

import re

import numpy as np
import pytest

from dmtl.planner.plan import plan
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from tests.support.runs import final

pytestmark = [pytest.mark.mpi, pytest.mark.every_mpi]

REASONS = {
    "oversize": "sent a message that is too long",
    "sleeper:t0=20,inner=mute": r"did not answer for \d+ s",
    "sleeper:t0=20,inner=(flood:messages=3000)": "sent more than it was asked for",
    "sleeper:t0=20,inner=side-channel": "sent more than it was asked for|has left after 0 rounds",  # as it has claimed
    "truncate": "",
    "wrong-type": "",
}
"""attack -> why its neighbours give it up, empty if they do not"""


@pytest.mark.parametrize(
    "attacks", [[*REASONS][:2], [*REASONS][2:4], pytest.param([*REASONS][4:], marks=pytest.mark.slow)]
)
def test_an_attack_on_the_protocol_costs_its_neighbours_one_edge_at_most(mpirun, tmp_path, attacks):
    """On a ring of six, at ranks 0 and 3, so that each honest rank has one of them as a neighbour."""
    settings = {
        "data": "synthetic:rows=20,features=4",
        "algorithm": "laplacian:strength=1",
        "topology": "ring",
        "rounds": 300,
        "patience": 1,
        "byzantine": [{"ranks": [3 * index], "attack": attack} for index, attack in enumerate(attacks)],
        "out": str(tmp_path / "out"),
    }
    code = (
        "from dmtl.cli.start import start_run\n"
        "from dmtl.mpi.world import start_mpi\n"
        "from tests.support.fair_clock import FairClock\n"
        f"FairClock().start({str(tmp_path)!r}, start_mpi())\n"
        f"raise SystemExit(start_run(lambda: {settings!r}))"
    )
    done = mpirun(6, "-c", code)
    assert done.returncode == 0, done.stdout + done.stderr
    planned = plan(parse_config({**settings, "ranks": 6}))
    states = run_nodes([planned.node(rank) for rank in range(6)], 300)
    for rank in set(range(6)) - {3 * index for index in range(len(attacks))}:
        lines, _ = read_events(read_rank_logs(tmp_path / "out")[rank])
        lost = {line["neighbour"]: line["why"] for line in lines if line["event"] == "lost"}
        expected = {
            3 * index: REASONS[attack]
            for index, attack in enumerate(attacks)
            if REASONS[attack] and (rank - 3 * index) % 6 in (1, 5)
        }
        assert lost.keys() == expected.keys(), done.stderr
        assert all(re.fullmatch(reason, lost[peer]) for peer, reason in expected.items()), lost
        assert all(f"rank {rank} goes on without rank {peer} from round" in done.stderr for peer in lost), done.stderr
        assert lines[-1]["event"] == "end"
        assert np.array_equal(final(tmp_path / "out", rank)["model.x"], states[rank].x), f"rank {rank}"
