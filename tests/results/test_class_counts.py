"""The counts of test classes, by which reports decide whether classes are rare."""

import numpy as np
import pytest

import dmtl
from dmtl.results.scores.ranking import count_test_classes


def test_a_cnn_has_the_classes_of_a_linear_classifier(tmp_path):
    pytest.importorskip("torch")
    images = np.random.default_rng(0).integers(256, size=(200, 28, 28), dtype=np.uint8)
    np.savez(tmp_path / "images.npz", X=images, y=np.arange(200) % 10)
    job = {"data": str(tmp_path / "images.npz"), "ranks": 2, "partition": "iid", "test": 0.5, "rounds": 1}
    cnn, linear = (dmtl.plan(dmtl.load(job | {"task": loss})).node(0).task for loss in ("cnn", "softmax"))
    assert count_test_classes(cnn) == count_test_classes(linear)
