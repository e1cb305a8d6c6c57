"""An attack does not hide the faults of honest data."""

import numpy as np
import pandas as pd

from tests.support.commands import dmtl


def test_an_attacked_run_names_a_flagged_honest_task(tmp_path):
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"x": rng.normal(size=400), "task": [*"abcdefghij"] * 40})
    frame["y"] = frame.x + rng.normal(size=400) + 50 * (frame.task == "c")
    frame.to_csv(tmp_path / "sites.csv", index=False)
    options = ("--algorithm=auto", "--topology=complete", "--byzantine=7,", "--attack=silent")
    job = dmtl("run", f"--data={tmp_path / 'sites.csv'}", *options, f"--out={tmp_path / 'run'}")
    assert "task 'c' does not fit the others" in job.stderr
    assert "task 'h'" not in job.stderr
