"""Whatever has happened to the folder of a study, it gives the results that a new folder gives with the same files."""

import shutil
import subprocess
import sys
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
SCRIPT = """
import sys
sys.modules["matplotlib"] = None
sys.path.insert(0, "src")
from project import rules
import dmtl
rules.SHIFT = float(rules.SHIFT)
options = {"data": "sites", "target": "y", "task": "site", "topology": "complete", "rounds": 2}
options |= {"algorithm": "diffusion", "seeds": int(sys.argv[1]), "out": "kept", "resume": True}
dmtl.run_study({"screen": ["mine.py:screen", "median"]}, **options)
"""
"""The same study from a script that sets a constant to the value that it has."""
NEW_RESULTS = {}
"""The results of a new folder, by the number of seeds and the contents of the files."""


class History(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.project = Project(Path(mkdtemp()))
        self.seeds = 2
        self.finished_state = None
        (self.project.folder / "sites").mkdir()
        (self.project.folder / "sites/rows.csv").symlink_to("../rows.csv")

    def run(self, *arguments, out="kept"):
        study = [word.replace("rows.csv", "sites") for word in STUDY]
        command = [*COMMAND, *study, "--resume", "--seeds", str(self.seeds), "--out", out, *map(str, arguments)]
        # The pipes close only when all workers have ended too.
        done = subprocess.run(command, cwd=self.project.folder, capture_output=True, text=True, timeout=TIMEOUT)
        (self.project.folder / "accident").unlink(missing_ok=True)
        return done

    def get_other_version(self, name):
        return int((self.project.folder / name).read_text() == (self.project.folder / f"{name}.0").read_text())

    def get_state(self):
        return (self.seeds, *map(self.get_other_version, Project.FILES))

    def read_runs(self):
        return {file.name: file.read_text() for file in self.project.folder.glob("kept/runs*.jsonl")}

    def plan_accident(self, calls, statement):
        self.seeds += (self.project.folder / "kept/table.csv").exists()  # A finished study would not call the screen.
        self.project.plan_accident(calls, statement)

    @rule(jobs=JOBS)
    def start(self, jobs):
        state, runs = self.get_state(), self.read_runs()
        done = self.run("--jobs", jobs)
        assert done.returncode == 0, done.stderr
        assert state != self.finished_state or self.read_runs() == runs
        self.finished_state = state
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
    def grow_log(self):
        with (self.project.folder / "sites/job.log").open("a") as log:
            log.write("started\n")

    @rule(name=FILES)
    def touch(self, name):
        (self.project.folder / name).touch()

    @rule()
    def rewrite_bytecode(self):
        """Bytecode without columns stands for that of another build. Its hash shows even an edit within a second."""
        command = [sys.executable, "-X", "no_debug_ranges", "-m", "compileall", "-f", "--invalidation-mode"]
        subprocess.run([*command, "checked-hash", "."], cwd=self.project.folder, check=True, timeout=TIMEOUT)

    @rule()
    def start_script_that_sets_the_same_constant(self):
        runs = self.read_runs()
        command = [sys.executable, "-B", "-c", SCRIPT, str(self.seeds)]
        done = subprocess.run(command, cwd=self.project.folder, capture_output=True, text=True, timeout=TIMEOUT)
        assert done.returncode == 0, done.stderr
        assert self.get_state() != self.finished_state or self.read_runs() == runs
        self.finished_state = self.get_state()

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


def test_steps_that_change_nothing_compute_nothing():
    history = History()
    history.start(jobs=1)
    history.grow_log()
    history.rewrite_bytecode()
    for name in Project.FILES:
        history.touch(name)
    history.start_script_that_sets_the_same_constant()
    history.teardown()
