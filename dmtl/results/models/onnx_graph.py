"""The nodes and constants of an ONNX graph that is being written."""

from __future__ import annotations

from typing import Any

import numpy as np


class Graph:
    """An ONNX graph under construction, with its nodes in order and the constants that they use."""

    def __init__(self) -> None:
        self.nodes: list[Any] = []
        self.constants: list[Any] = []

    def constant(self, value: Any) -> str:
        """Add an array, and return its name."""
        from onnx.numpy_helper import from_array

        self.constants.append(from_array(np.asarray(value), f"c{len(self.constants)}"))
        return str(self.constants[-1].name)

    def node(self, operator: str, *inputs: str, output: str = "", **settings: Any) -> str:
        """Add an operation, and return the name of its result."""
        from onnx.helper import make_node

        name = output or f"n{len(self.nodes)}"
        self.nodes.append(make_node(operator, list(inputs), [name], **settings))
        return name
