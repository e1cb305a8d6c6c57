"""Images keep their shape and range from a file for each site, from a function, and on the way to a prediction."""

from __future__ import annotations

import random
from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.data import Samples
from tests.support import commands

X = np.random.default_rng(0).integers(0, 256, (90, 5, 6, 3), np.uint8)
FIRST = X.transpose(0, 3, 1, 2)
SITE = np.arange(90) // 30
Y = np.arange(90) % 2 + 5 * SITE
"""No two sites have a class in common."""
OWN = """
import random
import numpy as np

def stored():
    with np.load("all.npz") as file:
        return list(zip(file["x"], file["y"]))

class Noisy:
    def __len__(self):
        return 20
    def __getitem__(self, index):
        return [random.random(), np.random.rand()], index % 2

class Tensors(Noisy):
    def __getitem__(self, index):
        import torch
        return torch.rand(1, 4, 4), index % 2

class Unseeded(Noisy):
    def __getitem__(self, index):
        return np.random.default_rng().random(2), index % 2
"""


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("sites").mkdir()
    Path("own.py").write_text(OWN)
    write()


def write(x=X, y=Y):
    np.savez("all.npz", x=x, y=y, task=SITE)
    for site in range(3):
        write_site(site, x, y)


def write_site(site, x=X, y=Y):
    np.savez(f"sites/{site}.npz", x=x[site == SITE], y=y[site == SITE])


def plan(data, **settings):
    return dmtl.plan(dmtl.Config(data=data, ranks=3, **settings))


def train(data, *options):
    assert commands.dmtl("run", "--data", data, "--rounds", "3", "--out", "run", *options).code == 0
    return dmtl.load("run")


@pytest.mark.parametrize("other", [X, FIRST, FIRST / 255, X.astype(np.float32)])
@pytest.mark.parametrize("path", ["sites", "images:sites", "sites/{rank}.npz", "sites/{task}.npz"])
def test_a_file_for_each_site_gives_the_rows_of_one_file(path, other):
    write_site(0, other)
    sites = plan(path)
    whole = plan("all.npz")
    assert (sites.pool.image_shape, sites.pool.kinds) == ((5, 6, 3), whole.pool.kinds)
    for rank in range(3):
        np.testing.assert_allclose(sites.dataset(rank).x, whole.dataset(rank).x, atol=1e-12)
        assert np.array_equal(sites.dataset(rank).y, whole.dataset(rank).y)


@pytest.mark.parametrize(
    ("arrays", "message"),
    [
        ({"x": X.swapaxes(1, 2)}, "'1' has images of 6 x 5 x 3, and '0' has 5 x 6 x 3"),
        ({"x": X * 256.0}, "'1' lie within 0 to 65536, and those of '0' within 0 to 255"),
        ({"y": Y.astype(str)}, "'1' are texts"),
    ],
)
def test_sites_that_do_not_fit_are_named(arrays, message):
    write_site(1, **arrays)
    with pytest.raises(ConfigError, match=message):
        plan("sites")


def test_a_rare_text_stays_at_its_site():
    write(y=np.array(["Smith", *map(str, Y[1:])]))
    with pytest.raises(ConfigError, match="'Smith' has fewer than 3") as error:
        plan("sites")
    assert "Smith" not in error.value.public


@pytest.mark.parametrize("dtype", [int, float])
@pytest.mark.parametrize("path", ["all.npz", "sites", "samples:own.py:stored"])
def test_the_loss_decides_what_whole_targets_are(path, dtype):
    write(y=Y.astype(dtype))
    for loss in ("least-squares", "poisson"):
        pool = plan(path, task=loss).pool
        assert (pool.classes, pool.y.tolist()) == (0, Y.tolist())
    assert plan(path, task="softmax").pool.classes >= 6
    write(y=Y % 2)
    assert plan(path, task="least-squares").pool.classes == 2


def test_samples_are_scaled_as_a_file_of_images():
    np.savez("all.npz", x=X, y=Y % 2)
    np.testing.assert_allclose(plan("samples:own.py:stored").dataset(0).x, plan("all.npz").dataset(0).x, atol=1e-12)


@pytest.mark.parametrize("name", ["Noisy", "Tensors"])
def test_random_rows_follow_the_seed_and_are_reported(name):
    if name == "Tensors":
        pytest.importorskip("torch")
    state = random.getstate()
    first, again, other = (Samples(f"own.py:{name}").load(2, seed) for seed in (1, 1, 2))
    assert np.array_equal(first.x, again.x)
    assert (first.x != other.x).all()
    assert "only once, from the run's seed" in first.notes[0]
    assert random.getstate() == state


def test_only_seeded_random_rows_are_called_so():
    assert "--seed does not reach" in Samples("own.py:Unseeded").load(2, 0).notes[0]
    assert "random" not in Samples("own.py:stored").load(2, 0).notes[0]


@pytest.mark.parametrize("trained", [X, FIRST / 255, X.astype(np.float32)])
@pytest.mark.parametrize("path", ["all.npz", "sites", "samples:own.py:stored"])
def test_new_images_are_converted_or_the_difference_is_named(path, trained):
    write(trained)
    run = train(path)
    task = run.tasks[0]
    expected = run.probabilities(trained.reshape(90, -1), task)
    for images in (X, FIRST, X / 255, FIRST.astype(np.float32), FIRST / np.float32(255)):
        np.testing.assert_allclose(run.probabilities(images, task), expected, atol=1e-6)
    for images in (X.swapaxes(1, 2), X[..., 0], X[0]):
        with pytest.raises(ConfigError, match=r"trained on images of (5 x 6 x 3|3 x 5 x 6)"):
            run.predict(images, task)
    for images in (X / 127.5 - 1, X * 256.0):
        with pytest.warns(UserWarning, match="training images lay within 0 to"):
            run.predict(images, task)


@pytest.mark.parametrize("trained", [X // 128, X // 16, X > 99, X / 60 - 2, X.astype(int) * 16, X / 1e6])
def test_images_of_any_range_are_predicted_as_they_were_trained(trained):
    write(trained)
    run = train("all.npz")
    rows = trained.reshape(90, -1) / run.facts.pixel_range
    expected = run.outputs(rows, {"0": np.arange(90)}, str)
    for images in (trained, trained.astype(float), rows):
        np.testing.assert_allclose(run.probabilities(images, "0"), expected)


def test_a_continued_run_keeps_the_axes_and_the_range():
    train("all.npz")
    expected = plan("all.npz", start_from="run").dataset(0).x
    write(FIRST / 255)
    np.testing.assert_allclose(plan("all.npz", start_from="run").dataset(0).x, expected)
    write(X * 1.0)
    with pytest.raises(ConfigError, match="as 0 to 1, and these are read as 0 to 255"):
        plan("all.npz", start_from="run")
