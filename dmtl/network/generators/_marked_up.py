"""Graphs in GML, GraphML and GEXF. networkx parses them, once the attributes that dmtl does not use are gone."""

from __future__ import annotations

import re
from io import BytesIO
from typing import Any
from xml.etree import ElementTree

import networkx as nx

from dmtl._inputs.files import NESTING, NODES, check_nesting
from dmtl.network.generators._margins import Choices

__all__ = ["from_gexf", "from_gml", "from_graphml"]

USED = ("label", "weight", "source")
_GML_USED = frozenset((*USED, "graph", "node", "edge", "id", "target", "directed"))
_GML_TOKEN = re.compile(r'"[^"]*"|#[^\n]*|[][]|[^\s"\][]+')


def from_gml(source: str, text: str, choices: Choices) -> Any:
    """Read GML, in which links may repeat."""
    NODES.check(source, len(re.findall(r"node\s*\[", text)))
    check_nesting(source, text)
    tokens, kept = (match[0] for match in _GML_TOKEN.finditer(text) if match[0][0] != "#"), list[str]()
    for key in tokens:
        value = "" if key == "]" else next(tokens, "")
        if key == "]" or key in _GML_USED:
            entry = f"{key} {' '.join(value.splitlines())}"
            kept.append(f"{entry} multigraph 1" if key == "graph" else entry)
            continue
        depth = int(value == "[")
        while depth and (token := next(tokens, "")):
            depth += (token == "[") - (token == "]")
    return nx.parse_gml([line.encode("ascii", "xmlcharrefreplace").decode() for line in kept], label=None)


def _tree(source: str, text: str) -> Any:
    """Return the root of an XML text."""
    NODES.check(source, len(re.findall(r"<(?:\w+:)?node[\s>]", text)))
    parser: Any = ElementTree.XMLPullParser(("start", "end"))
    depth, most, root, ends = 0, NESTING.most, None, set[str]()
    text = text.lstrip()
    for start in range(0, len(text), 2**16):
        parser.feed(text[start : start + 2**16])
        for event, element in parser.read_events():
            root, depth = element if root is None else root, depth + (1 if event == "start" else -1)
            if depth > most:
                NESTING.check(source, depth)
            if event == "start" and "target" in element.attrib:  # a link may name nodes that are not declared
                ends.update((element.get("source"), element.get("target")))
        NODES.check(source, len(ends))
    parser.close()
    return root


def _tag(element: Any) -> str:
    return str(element.tag).rpartition("}")[2]


def from_graphml(source: str, text: str, choices: Choices) -> Any:
    """Read GraphML; the labels of yEd are among its graphics."""
    root = _tree(source, text)
    keys = [one for one in root if _tag(one) == "key"]
    kept = {key.get("id") for key in keys if key.get("attr.name") in USED or key.get("yfiles.type") == "nodegraphics"}
    for key in keys:
        key.set("attr.type", "string")
    for parent in root.iter():
        named = {"key": "id", "data": "key"}
        parent[:] = [
            one
            for one in parent
            if _tag(one) != "port" and (_tag(one) not in named or one.get(named[_tag(one)]) in kept)
        ]
    if "}" not in root.tag:
        root.set("xmlns", "http://graphml.graphdrawing.org/xmlns")
    return nx.parse_graphml(ElementTree.tostring(root, "unicode"))


def from_gexf(source: str, text: str, choices: Choices) -> Any:
    """Read GEXF, without its times and its looks."""
    root = _tree(source, text)
    kept = {one.get("id") for one in root.iter() if _tag(one) == "attribute" and one.get("title") in USED}
    named = {"attribute": "id", "attvalue": "for"}
    for parent in root.iter():
        parent[:] = [
            one
            for one in parent
            if _tag(one) in ("graph", "nodes", "node", "edges", "edge", "attributes", "attvalues")
            or (_tag(one) in named and one.get(named[_tag(one)]) in kept)
        ]
        for time in ("start", "end", "timeformat"):
            parent.attrib.pop(time, None)
        if _tag(parent) == "attribute":
            parent.set("type", "string")
    return nx.read_gexf(BytesIO(ElementTree.tostring(root)))
