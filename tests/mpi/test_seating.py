"""Sites with files of their own sit on the nodes of their names, in whatever order they are started."""

import json

import pytest

from tests.mpi.jobs import events
from tests.planner.test_seating import NUMBERS, chain_of, make_table, write_chain

pytestmark = pytest.mark.mpi


def test_sites_in_another_order_than_the_nodes_get_their_own_neighbours(shared_job, tmp_path):
    table = make_table(NUMBERS)
    for rank, site in enumerate([101, 9, 104, 23]):
        table[table.task == site].to_csv(tmp_path / f"site{rank}.csv", index=False)
    options = ["--data", str(tmp_path / "site{rank}.csv"), "--topology", write_chain(NUMBERS, tmp_path)]
    shared_job(4, "run", "-q", *options, "--algorithm", "laplacian", "--rounds", "2", "--out", str(tmp_path / "run"))
    starts = [events(tmp_path / "run", rank)[0] for rank in range(4)]
    links = {frozenset((start["label"], starts[target]["label"])) for start in starts for target in start["targets"]}
    assert links == chain_of(NUMBERS)
    nodes = json.loads((tmp_path / "run" / "graph.json").read_text())["nodes"]
    assert [node["label"] for node in nodes] == [start["label"] for start in starts]
