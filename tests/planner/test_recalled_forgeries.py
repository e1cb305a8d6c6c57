"""A rank rejoins a job whose release did not share the trials of its forgers."""

import msgspec
import numpy as np

from dmtl.data.collective import Recalled
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from tests.planner.test_plan import together


def test_without_the_stored_trials_each_rank_sends_its_former_first_message():
    settings = {"data": "synthetic:rows=20,features=2", "algorithm": "auto", "topology": "complete"}
    shares = together(parse_config(settings | {"byzantine": [{"ranks": [3, 4], "attack": "forge"}]}), 5)
    size, answers = msgspec.msgpack.decode(shares[0][0].answers())
    del answers["trials of a simulated attacker, 0"]
    for rank, (first_plan, (first_node,), _) in enumerate(shares):
        returned_plan = plan(first_plan.config, seat=Recalled(msgspec.msgpack.encode((size, answers)), rank))
        nodes = first_node, returned_plan.node(rank)
        np.testing.assert_array_equal(*(node.algorithm.send(node.start().model, node.view) for node in nodes))
