"""A common start for layers that the loop shares for the first time, and that may have trained already.

Theory of operation
-------------------
The average of unrelated networks has shrunk weights, and hardly learns. So neighbours that announce the same new layers
first swap a sample of each weight matrix. Matrices that began equal stay correlated in training, and independent draws
do not. A rank sends the hash of its samples before them, so a neighbour cannot claim to be related by returning them.

With the plain average, a rank that is unrelated to most neighbours takes the weights of one rank. Behind a screen that
rank might be Byzantine, so no weights travel. A rank to which no neighbour is related instead sorts the entries of each
matrix into a random order that all ranks know. That gives all nearly the same new draw, which no rank can choose.

A new head on a common body gets the same start, and the body is averaged. A head of a single layer is averaged too: its
output is linear in its weights, so the mean keeps what all ranks have learnt.
"""

from __future__ import annotations

from collections.abc import Container
from hashlib import sha256
from math import prod, sqrt
from typing import Any

import numpy as np

from dmtl.core.types import Vec
from dmtl.peer._exchange.channels import TensorChannel, split_into_chunks
from dmtl.peer._exchange.handshake import ActiveEdges
from dmtl.peer._exchange.scheduler import hash_key
from dmtl.peer._exchange.tree import SpanningTree, swap_rows
from dmtl.peer._tensors.arrays import FlatTensors

_MIN_SAMPLE_LENGTH = 64
_MAX_SAMPLE_LENGTH = 1024
_MIN_CORRELATION = 0.2
"""The correlation from which matrices are related, if it also exceeds four standard errors."""
_MAX_CONCENTRATION = 1.3
"""The factor by which the spectrum of a random draw may be more concentrated than that of independent entries."""


class NewLayers:
    """The parameters of a group that no earlier exchange has held."""

    def __init__(self, parameters: dict[str, Any], have_trained: bool) -> None:
        """Parameters that have not trained lose nothing, so with the plain average they always become equal."""
        self._model = FlatTensors(parameters)
        self._have_trained = have_trained
        self._matrices = {
            name: FlatTensors({name: parameters[name]})
            for name, shape in self._model.signature
            if len(shape) > 1 and prod(shape) >= _MIN_SAMPLE_LENGTH
        }
        self.key = hash_key("new layers", self._model.signature)

    def align(self, channel: TensorChannel, edges: ActiveEdges) -> bool:
        """Give unrelated weights a common start, and return whether this rank has compared them with a neighbour."""
        edges.resolve()
        wire = edges.handshake.wire
        ranks = [rank for rank in edges.ranks if self.key in edges.headers[rank].served_keys]
        is_plain = channel.node.screen.linear
        if not ranks or not (is_plain or self._have_trained):
            return False
        counts = self._count_related_neighbours(edges, ranks)
        unrelated_names = [name for name, count in counts.items() if count < (len(ranks) / 2 if is_plain else 1)]
        is_heard_by_most = 2 * len(ranks) > len(edges.headers)
        is_unrelated = 2 * len(unrelated_names) > len(counts) and is_heard_by_most
        if is_unrelated and len(counts) == 1:  # A single layer may have begun at zero, and have learnt other classes.
            is_unrelated = _is_like_a_draw(self._matrices[unrelated_names[0]])
        if not is_unrelated and not (is_heard_by_most and self._is_new_head(unrelated_names)):
            unrelated_names = []
        if is_plain:
            priority = channel.view.rank + (2**32 if unrelated_names else 0)
            tree = SpanningTree(wire, ranks, edges.handshake.hops, priority)
            takes_all = is_unrelated or not self._have_trained
            self._take_weights(tree, dict(self._model.signature) if takes_all else unrelated_names)
        else:
            for name in unrelated_names:
                values = np.sort(self._matrices[name].to_vector())
                self._matrices[name].write(np.random.default_rng(hash_key(name)).permutation(values))
        return True

    def _is_new_head(self, unrelated_names: list[str]) -> bool:
        """Return whether the unrelated matrices of a related model seem to be several newly drawn layers."""
        matrix_count = sum(len(shape) > 1 for _, shape in self._model.signature)
        has_small_matrix = matrix_count > len(self._matrices)  # Such as an output layer, which is too small to compare.
        is_deep = len(unrelated_names) + has_small_matrix > 1
        return is_deep and any(_is_like_a_draw(self._matrices[name]) for name in unrelated_names)

    def _take_weights(self, tree: SpanningTree, names: Container[str]) -> None:
        """Pass on the weights of the tree's root, and give them to the named tensors."""
        model = self._model
        ends = np.cumsum([prod(shape) for _, shape in model.signature])
        is_taken = np.array([name in names for name, _ in model.signature])
        for offset, length in split_into_chunks(model.size):
            own_chunk = model.read(np.empty(length, model.dtype), offset)
            root_chunk = tree.broadcast(own_chunk.copy())
            if is_taken.any():
                lengths = np.diff(ends.clip(offset, offset + length), prepend=offset)
                model.write(np.where(is_taken.repeat(lengths), root_chunk, own_chunk), offset)

    def _count_related_neighbours(self, edges: ActiveEdges, ranks: list[int]) -> dict[str, int]:
        """Return the number of neighbours that are related in each matrix that is not constant."""
        samples = {name: _take_sample(matrix) for name, matrix in self._matrices.items()}
        own_row = np.concatenate([np.zeros(0), *samples.values()])
        hashes = swap_rows(edges.handshake.wire, ranks, _hash_row(own_row))
        rows = swap_rows(edges.handshake.wire, ranks, own_row)
        valid_rows = [rows[rank] for rank in rows.keys() & hashes if (_hash_row(rows[rank]) == hashes[rank]).all()]
        counts = {}
        offset = 0
        for name, sample in samples.items():
            parts = [row[offset : offset + len(sample)] for row in valid_rows]
            offset += len(sample)
            limit = max(_MIN_CORRELATION, 4 / sqrt(len(sample))) * np.linalg.norm(sample)
            if limit > 0:
                counts[name] = sum(bool(abs(part @ sample) > limit * np.linalg.norm(part)) for part in parts)
        return counts


def _take_sample(matrix: FlatTensors) -> Vec:
    indices = np.random.default_rng(0).choice(matrix.size, min(matrix.size, _MAX_SAMPLE_LENGTH), replace=False)
    sample: Vec = matrix.to_vector()[indices].astype(float)
    sample -= sample.mean()
    return sample


def _hash_row(row: Vec) -> Vec:
    return np.frombuffer(sha256(row.data).digest(), np.uint8)


def _is_like_a_draw(matrix: FlatTensors) -> bool:
    """Return whether a matrix spreads over as many directions as independent entries do. Learnt ones have fewer."""
    corner = matrix.to_vector().reshape(matrix.signature[0][1][0], -1)[:256, :256].astype(float)
    concentration = np.square(corner @ corner.T).sum() / np.square(corner).sum() ** 2
    return min(corner.shape) > 3 and bool(concentration < _MAX_CONCENTRATION * (sum(corner.shape) + 1) / corner.size)
