"""Calls the generator of networkx that the user names, with limited memory and processor time.

The size of a graph cannot be read from the keywords: balanced_tree with r=10 and h=9 fills all memory in one call that
Python cannot interrupt. So this file runs as a process of its own, and imports nothing of dmtl.
"""

from __future__ import annotations

import ast
import json
import os
import resource
import signal
import subprocess
import sys
from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any

MAX_MEGABYTES = 400
MAX_SECONDS = 10
MAX_FRUITLESS_SECONDS = 1
"""The processor time in which the search for n must find a first graph. Some generators never end for a small n."""
TOO_LARGE = 3
"""The exit code for a graph with too many nodes, or one that needs too much memory."""


def list_generators() -> dict[str, Callable[..., Any]]:
    """Return the functions of networkx's modules of generators, by their names."""
    import networkx as nx

    members = vars(nx.bipartite.generators) | vars(nx.generators)
    return {
        name: member
        for name, member in members.items()
        if "generators" in getattr(member, "__module__", "") and name[0] != "_"
    }


@lru_cache(maxsize=64)
def call_generator(name: str, arguments: str, wanted_size: int, max_size: int) -> Any:
    """Return the number of nodes, the links and whether they are directed, or the end of an error message.

    ``arguments`` is the literal of a dictionary. A ``wanted_size`` other than 0 decides the argument n.
    """
    request = f"{name!r}, {arguments}, {wanted_size}, {max_size}"
    # The hash seed fixes the order of sets, on which the graph of each rank would otherwise depend.
    environment = os.environ | {"PYTHONHASHSEED": "0", "OPENBLAS_NUM_THREADS": "1", "OMP_NUM_THREADS": "1"}
    command = [sys.executable, "-P", __file__]
    process = subprocess.run(command, input=request, env=environment, capture_output=True, text=True, check=False)
    if process.returncode == -signal.SIGVTALRM:
        return call_generator(name, repr(ast.literal_eval(arguments) | {"n": wanted_size}), 0, max_size)
    if process.returncode in (TOO_LARGE, -signal.SIGKILL, -signal.SIGXCPU):
        return (
            f"is too large: it may have {max_size:,} nodes, and take {MAX_MEGABYTES} MB and {MAX_SECONDS} seconds "
            "to generate. Give smaller values, or write the graph into a file."
        )
    if process.returncode:
        reason = process.stderr.strip().rpartition("\n")[2].rstrip(".")
        return f"has failed: {reason[:200]}. Check its keywords in the manual of networkx."
    return json.loads(process.stdout)


def _choose_n(generate: Callable[..., Any], size: int) -> int:
    """Return the smallest argument n with which the graph has at least ``size`` nodes, but at most ``size``.

    A star has n + 1 nodes and a hypercube 2^n, so the search rises slowly from 1.
    """

    def count_nodes(n: int) -> int:
        try:
            count = len(generate(n=n))
        except Exception:  # Generators refuse a small n in many ways.
            return 0
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        return count

    signal.setitimer(signal.ITIMER_VIRTUAL, MAX_FRUITLESS_SECONDS)  # Its signal ends the process.
    previous_n = 0
    n = 1
    while (count := count_nodes(n)) < size:
        if n == size or count == n > 3:
            return size
        previous_n = n
        n = min(n + 1 + n // 8, size)
    return bisect_left(range(n), size, previous_n + 1, key=count_nodes)


def _print_graph(name: str, arguments: dict[str, Any], wanted_size: int, max_size: int) -> None:
    """Print the result of ``call_generator`` as JSON."""
    import networkx as nx

    function = list_generators()[name]
    positional_arguments = arguments.pop("subset_sizes", ())  # complete_multipartite_graph takes no keywords.
    if (class_name := str(arguments.get("create_using")).removeprefix("nx.")) in ("Graph", "DiGraph"):
        arguments["create_using"] = getattr(nx, class_name)
    if wanted_size:
        arguments["n"] = _choose_n(lambda n: function(**arguments, n=n), wanted_size)
    graph = function(*positional_arguments, **arguments)
    if not (isinstance(graph, nx.Graph) and len(graph)):
        sys.exit("it does not return one graph with nodes")
    if len(graph) > max_size:
        raise OverflowError
    ordering = "sorted" if all(isinstance(node, int) for node in graph) else "default"
    links = sorted(set(nx.convert_node_labels_to_integers(graph, ordering=ordering).edges()))
    sys.stdout.write(json.dumps([len(graph), links, graph.is_directed()]))


if __name__ == "__main__":
    for kind, limit in ((resource.RLIMIT_DATA, MAX_MEGABYTES * 10**6), (resource.RLIMIT_CPU, MAX_SECONDS)):
        with suppress(ValueError, OSError):  # A lower limit may be in force already.
            resource.setrlimit(kind, (limit, limit))
    try:
        _print_graph(*ast.literal_eval(sys.stdin.read()))
    except (MemoryError, OverflowError):
        os._exit(TOO_LARGE)
