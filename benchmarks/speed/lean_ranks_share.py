"""Plan one rank's share of a large job, and print its peak memory in MB: a process of ``lean_ranks.py``.

    python benchmarks/speed/lean_ranks_share.py 100 '{"data": "mnist.npz", "partition": "iid"}'

No job is started. The other ranks are stand-ins that repeat the answers of this one, so all sizes are those of the job.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import dmtl.cli.start  # noqa: F401  # A rank has these modules in its memory.
from dmtl.data.collective import Collective
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.memory import keep_freed_memory
from dmtl.settings.config import parse_config

RANK = 1


class StandIns(Collective):
    """Ranks that all answer alike, each in memory of its own."""

    def exchange(self, topic: str, fact: bytes) -> list[bytes]:
        return [memoryview(fact).tobytes() for _ in range(self.size)]

    def broadcast(self, topic: str, what: str, fact: Callable[[], Any], silent: Any, kind: Any) -> Any:
        return fact()


def main(ranks: int, settings: dict[str, Any]) -> None:
    """Make the node of one rank, and take its start."""
    keep_freed_memory()
    plan = plan_for_runner(parse_config(settings), 0, StandIns(RANK, ranks))
    plan.agree()
    plan.node(RANK).start()
    # ``getrusage`` would report the peak of the parent process, if that is higher.
    peak = re.search(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text(encoding="utf-8"))
    assert peak
    print(int(peak[1]) // 1024)


if __name__ == "__main__":
    main(int(sys.argv[1]), json.loads(sys.argv[2]))
