"""A rank of screened gossip loads little more than it calls, because a thousand ranks may import at the same time."""

from __future__ import annotations

import subprocess
import sys

RANK = """
import sys
import dmtl.cli.main, dmtl.cli.start
from dmtl.experiment._defence.twin_plan import plan_twin
from dmtl.experiment.config import load
from dmtl.experiment.plan import plan_for_runner
from dmtl.results.recorder import score_alone

settings = {"algorithm": "laplacian", "topology": "complete", "byzantine": {0: "sign-flip"}, "screen": "auto"}
plan = plan_for_runner(load({**settings, "ranks": 4, "rounds": 5}))
score_alone(plan, [plan.node(3), plan_twin(plan, None).node(3)])
print(*sys.modules)
"""
UNUSED = (
    *("scipy", "pandas", "sklearn", "torch", "numba", "matplotlib", "rich"),
    *("dmtl._mixed.fit", "dmtl.algorithms._auto.mixed", "dmtl.algorithms._auto.networks", "dmtl.algorithms.lifts"),
    *("dmtl.algorithms.one_model", "dmtl.attacks.forge", "dmtl.data.file", "dmtl.data.tables.table"),
    *("dmtl.experiment._auto", "dmtl.experiment._tuning_folds", "dmtl.results.report", "dmtl.runtime.links.arrivals"),
)


def test_a_rank_of_screened_gossip_loads_no_reader_of_tables_and_no_other_family_of_methods():
    done = subprocess.run([sys.executable, "-c", RANK], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert not set(UNUSED) & set(done.stdout.split())
