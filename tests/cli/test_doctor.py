"""The diagnoses of ``dmtl doctor`` on recorded texts of launchers and MPI libraries."""

import json
import sys

import pytest
from click.testing import CliRunner

from dmtl.cli import doctor
from dmtl.cli._diagnosis import (
    Check,
    Loaded,
    check_cores,
    check_fault_tolerance,
    check_gpu_buffers,
    check_launcher,
    check_library,
    check_mpirun,
    check_root_user,
    check_threads,
    check_versions,
    compare_implementations,
    parse_implementation,
)
from dmtl.cli.doctor import check_optional_packages, load_mpi_in_subprocess, parse_extras
from dmtl.cli.main import cli
from dmtl.mpi.launchers import Launch, count_local_ranks, detect_launcher

LIBRARIES = {
    "Open MPI 5.0.11": "Open MPI v5.0.11, package: Open MPI user@localhost Distribution, ident: 5.0.11",
    "Open MPI 4.1.4": "Open MPI v4.1.4, package: Debian OpenMPI, ident: 4.1.4, repo rev: v4.1.4, May 26, 2022",
    "MPICH 4.1.2": "MPICH Version:\t4.1.2\nMPICH Release date:\tWed Jun  7 15:22:45 CDT 2023\nMPICH ABI:\t15:1:3",
    "MPICH 8.1.25": "MPI VERSION    : CRAY MPICH version 8.1.25 (ANL base 3.4a2)\nMPI BUILD INFO : Sun Feb 26",
    "Intel MPI 2021.11": "Intel(R) MPI Library 2021.11 for Linux* OS\n",
    "MVAPICH 2.3.7": "MVAPICH2 Version      :\t2.3.7\nMVAPICH2 Release date :\tWed March 02 22:00:00 EST 2022",
}
LAUNCHERS = {
    "Open MPI 5.0.11": "mpirun (Open MPI) 5.0.11\n\nReport bugs to https://www.open-mpi.org/community/help/\n",
    "Open MPI 4.1.4": "mpirun (Open MPI) 4.1.4\n\nReport bugs to http://www.open-mpi.org/community/help/\n",
    "Open MPI 2.1.1": "mpirun (Open MPI) 2.1.1",
    "MPICH 4.1.2": "HYDRA build details:\n    Version:                                 4.1.2\n    Release Date: Wed",
    "Intel MPI 2021.11": "Intel(R) MPI Library for Linux* OS, Version 2021.11 Build 20231005 (id: 74c4a23)\nCopyright",
}
ENVIRONMENTS = {
    "Open MPI": {"OMPI_COMM_WORLD_RANK": "1", "OMPI_COMM_WORLD_SIZE": "4", "OMPI_COMM_WORLD_LOCAL_SIZE": "2"},
    "MPICH or Intel MPI": {"PMI_RANK": "1", "PMI_SIZE": "4", "MPI_LOCALNRANKS": "2"},
    "MVAPICH": {"MV2_COMM_WORLD_RANK": "1", "MV2_COMM_WORLD_SIZE": "4", "MV2_COMM_WORLD_LOCAL_SIZE": "2"},
    "Slurm": {"SLURM_PROCID": "1", "SLURM_STEP_NUM_TASKS": "4", "SLURM_STEP_TASKS_PER_NODE": "2(x2)"},
}
FIVE, FOUR = LIBRARIES["Open MPI 5.0.11"], LIBRARIES["Open MPI 4.1.4"]
INFO = "                Open MPI: 5.0.11\n Fault Tolerance support: {}\n          FT MPI support: {}\n"


def test_version_texts_name_the_implementation():
    for texts in (LIBRARIES, LAUNCHERS):
        assert [str(parse_implementation(text)) for text in texts.values()] == list(texts)
    assert (parse_implementation("slurm 22.05.8").name, parse_implementation("slurm 22.05.8").major) == ("", 0)


def test_a_launcher_fits_a_library_of_the_same_name_and_major_version():
    def fit(library, launcher):
        return compare_implementations(
            parse_implementation(LIBRARIES[library]), parse_implementation(LAUNCHERS[launcher])
        )

    assert fit("Open MPI 5.0.11", "Open MPI 5.0.11") == "same"
    assert fit("Open MPI 5.0.11", "Open MPI 4.1.4") == "version"
    assert fit("Open MPI 5.0.11", "MPICH 4.1.2") == "other"
    assert fit("Intel MPI 2021.11", "MPICH 4.1.2") == "related"
    assert fit("MVAPICH 2.3.7", "Open MPI 5.0.11") == "other"
    assert compare_implementations(parse_implementation(FIVE), parse_implementation("prun 3")) == "unknown"


@pytest.mark.parametrize("name", ENVIRONMENTS)
def test_the_environment_names_the_launcher_and_the_ranks_of_this_machine(name):
    environment = ENVIRONMENTS[name]
    assert detect_launcher(environment) == Launch(name, 1, 4)
    assert count_local_ranks(environment) == 2
    assert name in check_launcher(detect_launcher(environment)).text


def test_the_number_of_ranks_on_this_machine_is_1_by_default_and_the_largest_under_slurm():
    assert count_local_ranks({}) == 1
    assert count_local_ranks({"SLURM_STEP_TASKS_PER_NODE": "1,16(x3),2"}) == 16
    assert check_launcher(Launch("", 0, 1)).text.startswith("none")


@pytest.mark.parametrize("name", ENVIRONMENTS)
def test_a_library_that_sees_one_rank_in_each_process_is_a_problem(name):
    check = check_library(Launch(name, 1, 4), Loaded(LIBRARIES["MPICH 4.1.2"], 1))
    assert check.status == "problem"
    assert f"{name} started 4 processes" in check.text
    assert "MPICH Version:\t4.1.2" in check.text
    assert check.advice.startswith("Start with")
    assert ("srun --mpi=list" in check.advice) == (name == "Slurm")
    assert check.advice.count(". ") == 0
    assert "dmtl doctor" not in check.advice


def test_the_library_must_see_as_many_ranks_as_were_started():
    assert check_library(Launch("Open MPI", 0, 4), Loaded(FIVE, 4)) == Check(
        "MPI library", "ok", {"library": FIVE, "size": 4, "error": ""}, "Open MPI 5.0.11, world of 4 ranks"
    )
    assert check_library(Launch("", 0, 1), Loaded(FIVE, 1)).status == "ok"
    assert check_library(Launch("Slurm", 0, 4), Loaded(FIVE, 2)).status == "warning"


def test_a_library_that_cannot_be_loaded_is_a_problem_with_advice():
    check = check_library(Launch("", 0, 1), Loaded("", 0, "cannot load MPI library"))
    assert (check.status, check.text) == ("problem", "cannot be loaded: cannot load MPI library")
    assert "pip install" in check.advice


@pytest.mark.parametrize(
    ("library", "launcher", "works", "status"),
    [
        ("Open MPI 5.0.11", "Open MPI 5.0.11", False, "ok"),
        ("Open MPI 5.0.11", "Open MPI 4.1.4", False, "warning"),
        ("Open MPI 5.0.11", "MPICH 4.1.2", False, "problem"),
        ("Open MPI 5.0.11", "MPICH 4.1.2", True, "warning"),
        ("MPICH 4.1.2", "Intel MPI 2021.11", False, "warning"),
        ("Intel MPI 2021.11", "Open MPI 5.0.11", False, "problem"),
    ],
)
def test_an_mpirun_of_another_implementation_is_a_problem_unless_the_job_works(library, launcher, works, status):
    check = check_mpirun(LIBRARIES[library], "/usr/bin/mpirun", LAUNCHERS[launcher], "", works)
    assert check.status == status
    assert launcher in check.text
    assert bool(check.advice) == (status != "ok")
    assert library.split()[0] in check.text + check.advice


def test_a_missing_or_unknown_mpirun_is_a_warning_unless_there_is_srun():
    assert check_mpirun(FIVE, "", "", "").status == "warning"
    assert "pip install" in check_mpirun(FIVE, "", "", "").advice
    assert check_mpirun(FIVE, "", "", "/usr/bin/srun").status == "ok"
    assert check_mpirun(FIVE, "", "", "", is_in_working_job=True).status == "ok"
    assert check_mpirun(FIVE, "/usr/bin/mpirun", "", "").status == "warning"
    assert check_mpirun("", "/usr/bin/mpirun", LAUNCHERS["MPICH 4.1.2"], "").status == "ok"


def test_fault_tolerance_needs_an_open_mpi_5_built_with_ulfm():
    assert check_fault_tolerance(FIVE, "").status == "ok"
    assert check_fault_tolerance(FIVE, INFO.format("yes", "yes")).value is True
    assert check_fault_tolerance(FIVE, INFO.format("no", "no")).status == "warning"
    assert "4.1.4" in check_fault_tolerance(FOUR, INFO.format("yes", "yes")).text
    assert check_fault_tolerance(FOUR, "").status == "warning"
    assert "MPICH 4.1.2" in check_fault_tolerance(LIBRARIES["MPICH 4.1.2"], "").text
    assert "unknown" in check_fault_tolerance("", "").text


@pytest.mark.parametrize(("said", "value"), [("true", True), ("false", False), ("", None)])
def test_doctor_says_whether_mpi_takes_buffers_on_a_gpu(said, value):
    line = f'MCA opal base: parameter "opal_cuda_support" (current value: "{said}", data source: default)'
    assert check_gpu_buffers(line if said else "").value is value


def test_threads_of_all_ranks_must_fit_on_the_cores():
    assert check_threads({"OMP_NUM_THREADS": "1"}, 64, 4).status == "ok"
    assert check_threads({"OMP_NUM_THREADS": "4"}, 2, 8).status == "ok"
    crowded = check_threads({"OMP_NUM_THREADS": "4,2"}, 4, 8)
    assert (crowded.status, crowded.value) == ("warning", 4)
    assert "DMTL_THREADS=2" in crowded.advice
    assert check_threads({"OMP_NUM_THREADS": "8", "OPENBLAS_NUM_THREADS": "1"}, 8, 8).value == 1
    assert check_threads({}, 2, 8).status == "warning"


def test_more_ranks_than_cores_is_a_warning():
    assert check_cores(4, 4).status == "ok"
    assert check_cores(5, 4).status == "warning"
    assert check_cores(1, 1).text == "1 core for 1 rank here"


def test_root_needs_permission_from_open_mpi_only():
    permission = {"OMPI_ALLOW_RUN_AS_ROOT": "1", "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1"}
    mpirun = LAUNCHERS["Open MPI 5.0.11"]
    assert check_root_user(False, mpirun, {}).status == "ok"
    assert check_root_user(True, mpirun, permission).status == "ok"
    assert check_root_user(True, mpirun, {}).status == "warning"
    assert check_root_user(True, mpirun, {"OMPI_ALLOW_RUN_AS_ROOT": "1"}).status == "warning"
    assert check_root_user(True, LAUNCHERS["MPICH 4.1.2"], {}).status == "ok"


def test_a_missing_package_is_a_problem_and_an_optional_one_is_not():
    check = check_versions({"numpy": "2.1.0", "mpi4py": ""})
    assert check.status == "problem"
    assert "pip install mpi4py" in check.advice
    optional = check_optional_packages({"report": ["numpy", "no-such-package-anywhere"]})
    assert optional.status == "ok"
    assert optional.text == "report: no-such-package-anywhere missing: pip install 'dmtl[report]'"
    assert check_optional_packages({"data": ["numpy"]}).text == "data: complete"


def test_extras_are_read_from_the_requirements():
    lines = ["numpy>=2", "pandas>=2; extra == 'data'", 'scikit-learn>=1.4 ; extra == "data"', "ruff; extra == 'dev'"]
    assert parse_extras(lines) == {"data": ["pandas", "scikit-learn"]}


def test_a_library_that_crashes_or_hangs_does_not_stop_the_diagnosis():
    crash = [sys.executable, "-c", "import os, sys; print('half\\n', flush=True); os.abort()"]
    assert "ended with -6" in load_mpi_in_subprocess(crash).error
    failing = [sys.executable, "-c", "import sys; sys.exit('first\\nRuntimeError: cannot load MPI library')"]
    assert load_mpi_in_subprocess(failing) == Loaded("", 0, "RuntimeError: cannot load MPI library")
    hang = [sys.executable, "-c", "import threading; threading.Event().wait()"]
    assert "longer than 0.2 s" in load_mpi_in_subprocess(hang, limit=0.2).error
    assert load_mpi_in_subprocess([sys.executable, "-c", ""]).library == ""
    assert "No such file" in load_mpi_in_subprocess(["/no/such/python"]).error
    working = [sys.executable, "-c", f"print(1); print({FIVE + chr(0)!r})"]
    assert load_mpi_in_subprocess(working) == Loaded(FIVE, 1)


@pytest.fixture
def diagnose(monkeypatch):
    """Run ``dmtl doctor`` as on a machine with this MPI library and launcher."""

    def examine(loaded, launched=None, as_json=True):
        monkeypatch.setattr(doctor, "detect_launcher", lambda: launched or Launch("", 0, 1))
        monkeypatch.setattr(doctor, "load_mpi_in_subprocess", lambda: loaded)
        monkeypatch.setattr(doctor, "_load_mpi_in_process", lambda: loaded)
        monkeypatch.setattr(doctor, "find_mpirun", lambda: "")
        return CliRunner().invoke(cli, ["doctor", *(["--json"] if as_json else [])], standalone_mode=False)

    return examine


def test_the_exit_code_is_4_if_there_is_a_problem(diagnose):
    working, broken = diagnose(Loaded(FIVE, 1)), diagnose(Loaded("", 0, "cannot load MPI library"))
    assert (working.return_value, broken.return_value) == (0, 4)
    assert json.loads(working.output)["problems"] == 0
    report = json.loads(broken.output)
    assert report["problems"] == 1
    names = [check["name"] for check in report["checks"]]
    assert names[:5] == ["versions", "launcher", "MPI library", "mpirun", "fault tolerance"]
    assert {check["status"] for check in report["checks"]} <= {"ok", "warning", "problem"}
    assert all(check["advice"] for check in report["checks"] if check["status"] != "ok")


def test_the_table_has_a_row_per_check_and_a_conclusion(diagnose):
    lines = diagnose(Loaded("", 0, "cannot load MPI library"), as_json=False).output.splitlines()
    assert any(line.split()[:3] == ["problem", "MPI", "library"] for line in lines)
    assert lines[-1] == "There is a problem."


def test_rank_0_prints_the_report_and_all_ranks_return_its_exit_code(diagnose):
    first = diagnose(Loaded(FIVE, 1), Launch("Slurm", 0, 3))
    other = diagnose(Loaded(FIVE, 1), Launch("Slurm", 2, 3))
    assert (first.return_value, other.return_value) == (4, 4)
    assert other.output == ""
    assert "sees 1 rank in each" in first.output
    assert diagnose(Loaded(FIVE, 3), Launch("Slurm", 2, 3)).return_value == 0
