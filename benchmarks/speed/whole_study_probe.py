"""Run a command of dmtl, and write the processor seconds of its plans and nodes into plan-seconds.txt.

whole_study.py starts this script with the interpreter of each version.
"""

import atexit
from importlib import import_module
from pathlib import Path
from time import process_time

from dmtl.__main__ import main

spent = {"seconds": 0.0, "depth": 0}


def add_clock(function):
    """Return the function with its time counted, unless another counted function has called it."""

    def call(*arguments, **options):
        start = process_time()
        spent["depth"] += 1
        try:
            return function(*arguments, **options)
        finally:
            spent["depth"] -= 1
            spent["seconds"] += 0 if spent["depth"] else process_time() - start

    return call


if __name__ == "__main__":
    planner = import_module("dmtl.planner.plan")
    planner._make_plan = add_clock(planner._make_plan)
    planner.Plan.node = add_clock(planner.Plan.node)
    atexit.register(lambda: Path("plan-seconds.txt").write_text(str(spent["seconds"]), encoding="utf-8"))
    main()
