"""Whatever has happened to the folder of a study, it gives the results that a new folder gives with the same files."""

import shutil
import subprocess
from pathlib import Path
from tempfile import mkdtemp

import pytest
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule, run_state_machine_as_test

from tests.support.studies import CALLS_PER_RUN, COMMAND, STUDY, Project
from tests.support.waiting import TIMEOUT

ACCIDENTS = {
    "interrupt": ("os.kill(int(os.environ['STUDY_PID']), signal.SIGINT)", {0, 130}),
    "kill the study": ("os.kill(int(os.environ['STUDY_PID']), signal.SIGKILL)", {0, -9}),
    "kill the process of a run": ("os.kill(os.getpid(), signal.SIGKILL)", {0, -9}),
    "passing error": ("raise RuntimeError('the device is full')", {0}),
}
"""The statement of each accident, and the exit codes that it allows."""
CALLS = st.integers(1, CALLS_PER_RUN + 2)
JOBS = st.sampled_from([1, 1, 2])
FILES = st.sampled_from(Project.FILES)
NEW_RESULTS = {}
"""The results of a new folder, by the number of seeds and the contents of the files."""


class History(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.project = Project(Path(mkdtemp()))
        self.seeds = 2

    def run(self, *arguments, out="kept"):
        command = [*COMMAND, *STUDY, "--seeds", str(self.seeds), "--out", out, *map(str, arguments)]
        # The pipes close only when all workers have ended too.
        done = subprocess.run(command, cwd=self.project.folder, capture_output=True, text=True, timeout=TIMEOUT)
        (self.project.folder / "accident").unlink(missing_ok=True)
        return done

    def get_other_version(self, name):
        return int((self.project.folder / name).read_text() == (self.project.folder / f"{name}.0").read_text())

    def plan_accident(self, calls, statement):
        self.seeds += (self.project.folder / "kept/table.csv").exists()  # A finished study would not call the screen.
        self.project.plan_accident(calls, statement)

    @rule(jobs=JOBS)
    def start(self, jobs):
        done = self.run("--jobs", jobs)
        assert done.returncode == 0, done.stderr
        state = (self.seeds, *map(self.get_other_version, Project.FILES))
        if state not in NEW_RESULTS:
            shutil.rmtree(self.project.folder / "new", ignore_errors=True)
            assert self.run("--jobs", 1, out="new").returncode == 0
            NEW_RESULTS[state] = self.project.read_results("new")
        assert self.project.read_results("kept") == NEW_RESULTS[state]

    @rule(accident=st.sampled_from([*ACCIDENTS]), calls=CALLS, jobs=JOBS)
    def start_with_accident(self, accident, calls, jobs):
        statement, codes = ACCIDENTS[accident]
        self.plan_accident(calls, statement)
        done = self.run("--jobs", jobs)
        assert done.returncode in codes, done.stderr

    @rule(name=FILES, calls=CALLS, jobs=JOBS, is_put_back=st.booleans())
    def replace_midway(self, name, calls, jobs, is_put_back):
        version = self.get_other_version(name)
        self.plan_accident(calls, f"os.replace(shutil.copy('{name}.{version}', 'copy'), '{name}')")
        done = self.run("--jobs", jobs)
        assert done.returncode == 0 or (done.returncode == 2 and name in done.stderr), done.stderr
        if is_put_back:
            self.project.edit(name, 1 - version)

    @rule(name=FILES)
    def edit(self, name):
        self.project.edit(name, self.get_other_version(name))

    @rule()
    def add_seed(self):
        self.seeds += 1

    @rule(part=st.sampled_from(["1/2", "2/2", "2/3"]))
    def start_part(self, part):
        done = self.run("--jobs", 1, "--part", part)
        assert done.returncode == 0, done.stderr

    def teardown(self):
        try:
            self.start(jobs=1)
        finally:
            shutil.rmtree(self.project.folder)


@pytest.mark.parametrize(("histories", "steps"), [(3, 5), pytest.param(25, 10, marks=pytest.mark.slow)])
def test_a_folder_gives_the_results_of_a_new_one_after_any_history(histories, steps):
    options = settings(
        max_examples=histories,
        stateful_step_count=steps,
        phases=[Phase.generate],
        derandomize=False,
        database=None,
        suppress_health_check=[*HealthCheck],
    )
    run_state_machine_as_test(seed(1)(History), settings=options)
