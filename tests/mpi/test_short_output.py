"""An ordinary attacked run prints at most eight closing lines and 160 words, in one process and on MPI ranks."""

import re

import pytest

from tests.support.commands import dmtl

SCHOOLS = "--data exam --tasks 0-9 --ranks 10 --test 0.8 --topology random-regular:d=6 --byzantine 20%"
CUT_RING = "--data exam --tasks 0-9 --ranks 10 --test 0.8 --topology ring --byzantine 20%"
RUNS = [
    f"{SCHOOLS} --algorithm auto --attack forge",
    f"{SCHOOLS} --algorithm laplacian:strength=auto --screen median",
    f"{SCHOOLS} --algorithm primal-dual --screen auto --attack alie --rounds 30",
    f"{SCHOOLS} --rounds 30",
    f"{SCHOOLS} --algorithm dmtc --stream 2",
    "--ranks 8 --topology erdos-renyi:p=0.6 --byzantine 1 --attack alie --screen trimmed-mean --rounds 100",
    "--data digits --ranks 4 --topology complete --loss mlp --algorithm auto --byzantine 1 --rounds 6",
    "--data digits --ranks 4 --topology ring --loss mlp --algorithm auto --byzantine 1 --attack label-flip --rounds 6",
    "--ranks 5 --topology ring --byzantine 0,2 --screen median --rounds 200",
    "--ranks 7 --topology torus --byzantine 2 --algorithm auto",
    f"{CUT_RING} --rounds 30",
    f"{CUT_RING} --algorithm auto",
    f"{CUT_RING} --algorithm auto --stream 1",
    f"{CUT_RING} --algorithm empirical-bayes",
    f"{CUT_RING} --algorithm laplacian:strength=auto --screen median",
    f"{CUT_RING} --algorithm primal-dual --screen auto --rounds 30",
    f"{CUT_RING} --screen trimmed-mean --rounds 30",
    "--ranks 16 --topology grid --byzantine 3 --algorithm network-lasso --attack alie --rounds 50",
    "--ranks 10 --topology ring --byzantine 2 --algorithm resilient-mtl --stream 1",
]


@pytest.mark.parametrize("options", RUNS, ids=range(len(RUNS)))
def test_an_attacked_run_is_brief(options, shared_job, tmp_path):
    command = "run", *options.split(), "--out"
    for done in (dmtl(*command, str(tmp_path / "one")), shared_job(2, *command, str(tmp_path / "mpi"))):
        text = re.sub(r";\s+see:", "; see:", done.stdout + done.stderr)  # The path of this folder is long.
        assert text[text.index("dmtl: mean ") :].count("dmtl: ") <= 8, text
        lines = [line for line in text.splitlines() if not re.match(r"dmtl: (round \d|personalis)", line)]
        assert len(lines) <= 14, text
        assert len(" ".join(lines).split()) <= 160, text
        assert len(re.findall("guarantee|not bounded", text)) <= 1, text
        assert len(re.findall(r"Try |Use |[Aa]dd edges|looks for|cannot be cut|[,;] try |, use ", text)) <= 1, text
        if options.startswith(CUT_RING):
            assert re.findall(r"\bcut\b|rank 5|task '?6|learnt alone", text) == ["cut", "rank 5"], text
        for opening in ("the method is", "mean test", "without attack:", "the attack '", "results are in"):
            assert text.count(f"dmtl: {opening}") == 1, text


def test_a_rank_that_an_attacker_outvotes_does_not_blame_other_tasks(tmp_path):
    options = "--data digits --ranks 4 --topology ring --loss mlp --algorithm auto --byzantine 1 --attack label-flip"
    done = dmtl("run", *options.split(), "--rounds", "6", "--no-twin", "--out", str(tmp_path))
    assert "; 2 stayed alone\n" in done.stdout + done.stderr


def test_a_quiet_run_and_the_report_name_missing_and_isolated_tasks(shared_job, tmp_path):
    command = "run", *CUT_RING.split(), "--algorithm", "auto", "--attack", "silent", "--quiet", "--out", str(tmp_path)
    for text in (shared_job(2, *command).stderr, dmtl("report", str(tmp_path)).stdout):
        assert "ranks 4 (task '5'), 6 (task '7') are missing" in text
        assert "rank 5 (task '6') was cut off" in text
        assert "fit the others" not in text


def test_a_cut_keeps_the_warning_of_the_guarantee_and_leaves_its_details_to_check_and_report(tmp_path):
    options = f"{CUT_RING} --algorithm laplacian --screen median --rounds 30".split()
    assert "beyond the guarantee: the Byzantine ranks cut" in dmtl("run", *options, "--out", str(tmp_path)).stderr
    checked = " ".join(dmtl("check", *options).stdout.split())
    assert re.search(r"rank 5 has 2. Attackers are too many at \d of \d honest ranks. Add edges", checked)
    assert "rank 5 learnt alone" in " ".join(dmtl("report", str(tmp_path)).stdout.split())


def test_a_cut_does_not_hide_that_the_screen_fails_at_a_connected_rank(tmp_path):
    options = "--ranks 8 --algorithm diffusion --topology ring --byzantine 0,2 --screen trimmed-mean:b=0 --rounds 3"
    assert "and rank 3 has 1." in dmtl("run", *options.split(), "--out", str(tmp_path)).stderr


@pytest.mark.parametrize(
    ("attackers", "verdict"), [(1, "rows refute"), (3, "not bounded over the run: over a quarter")]
)
def test_check_explains_the_guarantee_of_a_method_that_screens_by_itself(attackers, verdict):
    options = f"--ranks 8 --topology complete --algorithm auto --byzantine {attackers}"
    text = " ".join(dmtl("check", *options.split()).stdout.split())
    assert verdict in text
    assert ("not bounded" in text) == (attackers > 2)


def test_advice_on_the_graph_does_not_displace_that_on_an_unprotected_neural_network(tmp_path):
    options = "--data digits --ranks 5 --topology ring --loss mlp --screen median --byzantine 0,2 --no-twin --rounds 3"
    done = dmtl("run", "--algorithm", "laplacian:step_size=0.1", *options.split(), "--out", str(tmp_path))
    text = " ".join((done.stdout + done.stderr).split())
    assert "try --algorithm auto" in text
    assert "topology" not in text
