"""The last files of many nodes are those that each would make alone."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl.experiment.config import load
from dmtl.experiment.plan import plan
from dmtl.experiment.saved_models import unpacked_model
from dmtl.results import final
from dmtl.results.checkpoints import Origin, checkpoint, packed
from dmtl.results.model_file import packed_model
from dmtl.runtime.simulated import run_nodes

RANKS = 12
LABELS = ['a "b"', "größe\\", "tab\there", *(f"site {'x' * length}" for length in range(1, RANKS - 2))]


def contents(model: bytes) -> list:
    facts, *arrays = unpacked_model(model, "")
    return [facts, len(model), *[array if array is None else (array.dtype, array.tobytes()) for array in arrays]]


@pytest.mark.parametrize(
    ("settings", "states", "models"),
    [
        ({}, 2, 1),
        ({"algorithm": "relationship", "dtype": "float32"}, 2, 1),
        ({"targets": "own"}, 2, 0),
        ({"topology": "star"}, RANKS, 1),
        ({"byzantine": [{"ranks": [4], "attack": "alie"}], "screen": "median"}, RANKS, 1),
    ],
    ids=str,
)
def test_files_that_are_copied_from_the_first_are_those_of_each_node(settings, states, models, tmp_path, monkeypatch):
    rng, path = np.random.default_rng(0), tmp_path / "rows.npz"
    np.savez(path, x=rng.normal(size=(20 * RANKS, 3)), y=rng.normal(size=20 * RANKS), task=np.repeat(LABELS, 20))
    job = plan(load({"data": str(path), "algorithm": "laplacian", "topology": "complete", "rounds": 4, **settings}))
    nodes, made = [job.node(rank) for rank in range(RANKS)], []
    last = run_nodes(nodes, 4)
    for name in ("packed", "packed_predictors"):
        maker = getattr(final, name)
        monkeypatch.setattr(final, name, lambda *given, maker=maker, name=name: made.append(name) or maker(*given))
    found = dict(final.final_members(job, nodes, last))
    assert (made.count("packed"), made.count("packed_predictors")) == (states, models)
    for rank, (node, state) in enumerate(zip(nodes, last, strict=True)):
        assert found[f"rank-{rank:04d}.npz"] == packed(checkpoint(state), Origin(job.run_identity, rank))
        assert contents(found[f"rank-{rank:04d}.safetensors"]) == contents(packed_model(job, node, state))
