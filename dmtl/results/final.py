"""The final states and the models of many nodes, as the files that each would make alone.

Making a file takes as long as a hundred rounds of a node in a stack. Those of small nodes differ in a few numbers and a
name, so one node makes its file, and the others write theirs into a copy of it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from io import BytesIO
from typing import Any
from zipfile import ZipFile
from zlib import crc32

import msgspec
import numpy as np

from dmtl.core._batched.stacked import Stacked, StackError, stacked
from dmtl.core._batched.stacked_task import FEWEST
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Vec
from dmtl.experiment.plan import Plan
from dmtl.results.checkpoints import Origin, checkpoint, packed
from dmtl.results.model_file import packed_model, packed_predictors
from dmtl.tasks.linear import LinearTask

__all__ = ["final_members"]

_BLOCK = 256
"""nodes whose states are stacked at once"""
_SMALL = 2**15
"""bytes of a file beyond which its time is that of copying"""
_LOCAL, _CENTRAL = (14, 30), (16, 46)
"""place of the checksum in the two headers of a zip archive's member, and their lengths without the name"""


def final_members(plan: Plan, nodes: Sequence[Node], states: Sequence[NodeState]) -> Iterator[tuple[str, bytes]]:
    """Yield the names and contents of the final state and of the model of each node."""
    models = _Models(plan)
    for first in range(0, len(nodes), _BLOCK):
        some, theirs = nodes[first : first + _BLOCK], states[first : first + _BLOCK]
        parts = [(checkpoint(state), Origin(plan.run_identity, state.view.rank)) for state in theirs]
        for node, state, content in zip(some, theirs, _packed_all(parts), strict=True):
            yield f"rank-{node.view.rank:04d}.npz", content
            if model := models.packed(node, state):
                yield f"rank-{node.view.rank:04d}.safetensors", model


def _packed_all(parts: Sequence[tuple[Any, Origin]]) -> Iterator[bytes]:
    """Yield ``packed`` of each state and its origin."""
    yield (first := packed(*parts[0]))
    try:
        copies = _copies(first, stacked(parts), len(parts)) if len(parts) >= FEWEST and len(first) <= _SMALL else []
    except StackError:  # states of different shapes
        copies = []
    if copies and (copies[0], copies[-1]) == (first, packed(*parts[-1])):
        yield from copies[1:]
    else:
        yield from (packed(*own) for own in parts[1:])


def _copies(first: bytes, together: Any, count: int) -> list[bytes]:
    """Return the archive of each node, from that of the first and the stacked arrays in the order of its members."""
    files = np.tile(np.frombuffer(first, np.uint8), (count, 1))
    with ZipFile(BytesIO(first)) as archive:
        members, listed = archive.infolist(), archive.start_dir
    for member, value in zip(members, _leaves(together), strict=False):
        name = len(member.filename.encode())
        if type(value) is Stacked and value.size:
            rows = np.ascontiguousarray(value.T.rows if value.rows[0].flags.fnc else value.rows)
            contents = rows.reshape(count, -1).view(np.uint8)
            start = member.header_offset + _LOCAL[1] + name
            end = start + member.file_size
            files[:, end - contents.shape[1] : end] = contents
            header = crc32(first[start : end - contents.shape[1]])
            sums = np.array([crc32(own.data, header) for own in contents], "<u4")[:, None].view(np.uint8)
            for place in (member.header_offset + _LOCAL[0], listed + _CENTRAL[0]):
                files[:, place : place + 4] = sums
        listed += _CENTRAL[1] + name
    return [file.tobytes() for file in files]


def _leaves(tree: Any) -> Iterator[Any]:
    """Yield what ``flatten`` makes arrays of; raise StackError for what is neither an array nor a number or text."""
    if isinstance(tree, tuple):
        for part in tree:
            yield from _leaves(part)
    elif isinstance(tree, np.ndarray | np.generic | int | float | str):
        yield tree
    elif tree is not None:
        raise StackError(f"a state holds a {type(tree).__name__}")


class _Models:
    """Makes the model files of a run; those of linear tasks on one scale differ in name and parameters alone."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._key: Any = None
        self._like_last: Callable[[str, Vec], bytes] | None = None

    def packed(self, node: Node, state: NodeState) -> bytes:
        """Return what ``packed_model`` does."""
        plan, rank, task = self._plan, node.view.rank, node.task
        common = plan.config.standardise == "common" and plan.config.targets != "own"
        if not (common and isinstance(task, LinearTask)) or plan.config.shift or rank in plan.byzantine:
            return packed_model(plan, node, state)
        models, shares = node.algorithm.predictors(state.model)
        scale, filling = plan.scaling(rank)
        if filling is not None or len(models) > 1:
            return packed_predictors(plan, node, models, shares)
        key = id(scale), type(task), len(models[0]), models[0].dtype, float(shares[0]), plan.units(rank)
        if self._like_last and key == self._key[0]:
            return self._like_last(plan.label(rank), models[0])
        content = packed_predictors(plan, node, models, shares)
        self._key = key, scale  # which keeps its id from being used again
        self._like_last = _like(content, plan.label(rank))
        return content


def _like(content: bytes, label: str) -> Callable[[str, Vec], bytes] | None:
    """Return from a label and a model to a file like this one, which has that ``label``; None if there is no way."""
    length = int.from_bytes(content[:8], "little")
    header, arrays = content[8 : 8 + length].rstrip(b" "), content[8 + length :]
    around, place = header.split(_entry(label)), msgspec.json.decode(header).get("model.0")
    if len(around) != 2 or not place:
        return None
    start, end = place["data_offsets"]
    before, after = arrays[:start], arrays[end:]

    def filled(label: str, model: Vec) -> bytes:
        text = _entry(label).join(around)
        text += b" " * (-len(text) % 8)
        return b"".join((len(text).to_bytes(8, "little"), text, before, model.tobytes(), after))

    return filled


def _entry(label: str) -> bytes:
    """Return a label as it stands in the facts, which are a text within the header."""
    return msgspec.json.encode('{"label":' + msgspec.json.encode(label).decode())[:-1]
