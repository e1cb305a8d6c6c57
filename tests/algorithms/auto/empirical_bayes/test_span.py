"""With fewer rows than features, empirical-bayes works in their span and finds the models of the dense computation."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from scipy import sparse

import dmtl
from dmtl.algorithms.auto.empirical_bayes import edges
from dmtl.algorithms.auto.empirical_bayes import method as empirical_bayes
from dmtl.algorithms.auto.empirical_bayes.spectrum import Spectrum, find_reflector
from dmtl.algorithms.auto.empirical_bayes.votes import Hyperparameters
from dmtl.results.storage.checkpoints import flatten_to_arrays
from dmtl.settings.specs import make_from_spec
from tests.support.commands import dmtl as command
from tests.support.mixed import LOSSES, build, draw_rows, run

HYPER = Hyperparameters(-3.0, 1.0, 0.0, 1.0, 0.0, 0.0, 0.0, -3.0)
WIDE = ("run", "-q", "--data", "synthetic:rows=12,features=210", "--algorithm", "empirical-bayes", "--force")


def use_dense_spectra(monkeypatch):
    monkeypatch.setattr(empirical_bayes, "find_reflector", lambda task: None)
    monkeypatch.setattr(edges, "_MAX_CACHED_NUMBERS", np.inf)


def rebuild_hessian(spectrum):
    coordinates = spectrum.to_eigenbasis(np.eye(len(spectrum.at)))
    return coordinates * spectrum.values @ coordinates.T


@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize("kind", ["dense", "sparse", "repeated", "without bias"])
def test_the_spectrum_in_the_span_diagonalises_the_hessian_of_the_task(loss, kind):
    (data,) = draw_rows(1, rows=9, features=205, loss=loss)
    x = data.x * (np.abs(data.x) > 1) / 5
    x = {"sparse": sparse.csr_array(x), "repeated": x[[0, 0, 0, 1, 1, 2, 3, 4, 5]]}.get(kind, x)
    task = make_from_spec("task", {"name": loss, "bias": kind != "without bias"}).build(
        replace(data, x=x, held_x=x[:0], test_x=x[:0], test_y=data.y[:0])
    )
    first, second = np.random.default_rng(0).normal(0, 0.1, (2, task.dim))
    spectrum = Spectrum.expand(task, first, HYPER, find_reflector(task))
    assert len(spectrum.features) <= 10
    gradient, features, scores = task.expansion(first)
    np.testing.assert_allclose(rebuild_hessian(spectrum), np.kron(features, scores), atol=1e-10)
    np.testing.assert_allclose(spectrum.from_eigenbasis(spectrum.slope), gradient * spectrum.scale**2, atol=1e-10)

    later = Spectrum.expand(task, second, HYPER._replace(log_weight_var=-1.0), spectrum.reflector)
    assert later.reflector is spectrum.reflector
    converted = later.convert_from(spectrum, spectrum.to_eigenbasis(first))
    np.testing.assert_allclose(later.from_eigenbasis(converted), first, atol=1e-12)


def test_other_rows_get_a_reflector_of_the_same_shape():
    (task,) = build(draw_rows(1, rows=15, features=205))
    first, last = task.window(0, 10), task.window(10, 20)
    before = Spectrum.expand(first, np.zeros(task.dim), HYPER, find_reflector(first))
    after = Spectrum.expand(last, before.at, HYPER, before.reflector)
    assert after.reflector.shape == before.reflector.shape
    np.testing.assert_allclose(rebuild_hessian(after), last.expansion(before.at).features, atol=1e-10)
    model = task.alone()[0]
    np.testing.assert_allclose(after.convert_from(before, before.to_eigenbasis(model)), after.to_eigenbasis(model))


@pytest.mark.parametrize("loss", ["least-squares", "softmax"])
@pytest.mark.usefixtures("exact_messages")
def test_a_run_in_the_span_has_the_models_of_the_dense_one(loss, monkeypatch):
    tasks = build(draw_rows(4, rows=15, features=210, loss=loss), loss)
    in_span = run(tasks, "complete", "empirical-bayes")
    use_dense_spectra(monkeypatch)
    dense = run(tasks, "complete", "empirical-bayes")
    assert not np.allclose(dense.models, [state.model.alone for state in dense.states], atol=1e-3)
    np.testing.assert_allclose(in_span.models, dense.models, atol=1e-5)  # The duals have single precision.


def test_the_state_grows_in_proportion_to_the_features():
    def count_bytes(features):
        config = dmtl.load({"data": f"synthetic:rows=12,features={features}", "algorithm": "empirical-bayes"})
        return sum(
            array.nbytes for array in flatten_to_arrays(dmtl.plan(config, ranks=4).node(0).start().model).values()
        )

    assert count_bytes(1000) <= 4 * count_bytes(250)


def test_batches_single_nodes_and_a_resumed_run_have_equal_bits_and_a_dense_checkpoint_resumes(
    tmp_path, monkeypatch, request
):
    def fit(name, rounds):
        assert command(*WIDE, "--ranks", "8", "--rounds", rounds, "--out", str(tmp_path / name)).code == 0
        assert command("run", "-q", "--resume", str(tmp_path / name), "--rounds", "20").code == 0
        return dmtl.load(tmp_path / name).models

    whole = fit("whole", "20")
    np.testing.assert_array_equal(fit("resumed", "8"), whole)
    monkeypatch.setenv("DMTL_BATCHING", "off")
    np.testing.assert_array_equal(fit("single", "20"), whole)

    request.getfixturevalue("exact_messages")
    with monkeypatch.context() as patch:
        use_dense_spectra(patch)
        assert command(*WIDE, "--ranks", "8", "--rounds", "8", "--out", str(tmp_path / "dense")).code == 0
    assert command("run", "-q", "--resume", str(tmp_path / "dense"), "--rounds", "20").code == 0
    np.testing.assert_allclose(dmtl.load(tmp_path / "dense").models, fit("exact", "20"), atol=1e-5)


@pytest.mark.mpi
def test_mpi_ranks_have_the_bits_of_the_simulation(shared_job, tmp_path):
    options = [*WIDE, "--ranks", "4", "--rounds", "12", "--byzantine", "1", "--attack", "forge:aim=pull"]
    shared_job(4, *options, "--out", str(tmp_path / "mpi"))
    assert command(*options, "--out", str(tmp_path / "local")).code == 0
    np.testing.assert_array_equal(dmtl.load(tmp_path / "mpi").models, dmtl.load(tmp_path / "local").models)
