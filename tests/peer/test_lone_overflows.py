"""Gradients that are not finite end a job only if most neighbours have them too."""

import warnings

import numpy as np
import pytest

import dmtl

pytestmark = pytest.mark.filterwarnings("ignore:.*leaves out a gradient")


def descend(has_overflow, steps=lambda rank: 70, **options):
    """Return the models after descending towards 1, and the ranks that have warned of failing alone."""

    def train():
        with dmtl.join() as peer:
            model = np.zeros(2)
            for step in range(steps(peer.rank)):
                gradient = model - (np.nan if has_overflow(peer.rank, step) else 1)
                peer.average({"w": gradient}, kind="gradient")
                model -= 0.5 * np.nan_to_num(gradient)
        return model

    with warnings.catch_warnings(record=True, action="always") as caught:
        models = dmtl.spawn(train, **{"ranks": 4, "topology": "complete"} | options)
    return np.array(models), list_lone_ranks(caught)


def list_lone_ranks(caught):
    return sorted(int(text.split()[1]) for warning in caught if "stopped learning" in (text := str(warning.message)))


@pytest.mark.parametrize(
    "options", [{"screen": "median"}, {"topology": "ring"}, {"topology": "star"}, {"ranks": 2}], ids=str
)
def test_the_others_outlive_a_faulty_site(options):
    models, lone_ranks = descend(lambda rank, step: rank == 1, **options)
    np.testing.assert_allclose(np.delete(models, 1, axis=0), 1, atol=1e-3)
    assert lone_ranks == [1]


@pytest.mark.parametrize("topology", ["complete", "ring"])
def test_a_neighbour_that_claims_overflows_cannot_make_a_faulty_site_end_the_job(topology):
    assert descend(lambda rank, step: rank < 2, topology=topology, ranks=5)[1] == [0, 1]


@pytest.mark.parametrize("topology", ["complete", "ring"])
def test_a_neighbour_that_hides_its_overflows_cannot_hide_a_divergence(topology):
    with pytest.raises(dmtl.DivergedError, match="last 64 gradients"):
        descend(lambda rank, step: rank > 0, topology=topology)


def test_passing_overflows_of_all_do_not_add_to_those_of_a_faulty_site():
    assert descend(lambda rank, step: rank == 1 or step in (65, 66, 69))[1] == [1]


def test_finished_neighbours_keep_their_last_report():
    assert descend(lambda rank, step: rank == 1 and step > 5, lambda rank: 80 if rank == 1 else 3)[1] == [1]
    with pytest.raises(dmtl.DivergedError, match="last 64 gradients of rank 1"):
        descend(lambda rank, step: True, lambda rank: 80 if rank == 1 else 1)


@pytest.mark.parametrize("as_list", [False, True])
def test_a_module_that_takes_its_broken_steps_ends_the_job_only_if_the_others_do(as_list):
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")

    def train(faulty_ranks):
        with dmtl.join() as peer:
            torch.manual_seed(0)
            layer = torch.nn.Linear(1, 1)
            optimiser = torch.optim.SGD(layer.parameters(), 0.25)
            for _ in range(20):
                optimiser.zero_grad()
                (layer(torch.tensor([np.nan if peer.rank in faulty_ranks else 1.0])) - 1).square().backward()
                peer.average([weight.grad for weight in layer.parameters()] if as_list else layer, kind="gradient")
                optimiser.step()
        return layer(torch.ones(1)).item()

    with warnings.catch_warnings(record=True, action="always") as caught:
        outputs = dmtl.spawn(lambda: train([3]), ranks=4, topology="complete")
    np.testing.assert_allclose(outputs, [1, 1, 1, np.nan], atol=1e-3)
    assert list_lone_ranks(caught) == [3]
    with pytest.raises(dmtl.DivergedError, match="weights of rank"):
        dmtl.spawn(lambda: train(range(4)), ranks=4, topology="complete")


ASYNCHRONOUS = """
import sys, numpy as np, dmtl
from mpi4py import MPI
with dmtl.join(out=sys.argv[1], topology="complete", transport="async", compress=sys.argv[3] or None) as peer:
    model = np.zeros(2)
    for step in range(100):
        gradient = model - (np.nan if str(peer.rank) in sys.argv[2] else 1)
        peer.average({"w": gradient}, kind="gradient")
        model -= 0.25 * np.nan_to_num(gradient)
        MPI.COMM_WORLD.Barrier()
print(f"error {abs(model - 1).max():.1f}")
"""


@pytest.mark.mpi
@pytest.mark.parametrize(
    ("faulty_ranks", "compressor"), [("01", ""), ("3", "float32"), ("123", ""), ("0123", "float32")]
)
def test_asynchronous_ranks_follow_the_same_majority(mpirun, tmp_path, faulty_ranks, compressor):
    done = mpirun(4, "-c", ASYNCHRONOUS, str(tmp_path / "run"), faulty_ranks, compressor)
    if len(faulty_ranks) > 2:
        assert done.returncode
        assert "Lower the step size" in done.stderr
    else:
        assert done.returncode == 3, done.stderr
        assert done.stdout.count("error 0.0") == 4 - len(faulty_ranks)
        assert done.stderr.count("has stopped learning") == len(faulty_ranks)


RUINED = """
import sys, time, numpy as np, dmtl
with dmtl.join(out=sys.argv[1] + "/run") as peer:
    for step in range(3):
        peer.average({"w": np.full(2, np.nan if peer.rank in (0, 3) else 1.0)}, kind="gradient")
time.sleep(0 if peer.rank in (0, 3) else 3)
unclosed_file = open(f"{sys.argv[1]}/{peer.rank}.txt", "w")
unclosed_file.write("saved")
"""


@pytest.mark.mpi
@pytest.mark.parametrize("is_tolerant", [False, True])
def test_a_job_with_ruined_sites_exits_with_3_after_all_have_saved(mpirun, request, tmp_path, is_tolerant):
    done = mpirun(4, "-c", RUINED, str(tmp_path), launcher=request.getfixturevalue("ulfm") if is_tolerant else ())
    assert done.returncode == 3, done.stderr
    assert [path.read_text() for path in tmp_path.glob("*.txt")] == ["saved"] * 4
