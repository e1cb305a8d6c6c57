"""The figures that have a point for each cell of a study, and print their numbers.

Each kind has a module beside this one, whose function ``draw_chart`` takes a ``Sweep`` and returns a ``Chart``.
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from dmtl.core.errors import ConfigError
from dmtl.data.optional import import_optional_module
from dmtl.results.report._canvas import PAPER_STYLE
from dmtl.study._plots.drawing import Records
from dmtl.study._results import Grid, Result
from dmtl.study.statistics import Layout, check_layout

if TYPE_CHECKING:
    from matplotlib.figure import Figure

CHART_TITLES = {
    "breakdown": "Breakdown",
    "spectral-gap": "Cost by the spectral gap",
    "tasks": "The gain of each task",
    "along": "Along a setting",
}
"""The title of each kind on the page of a study."""


class Sweep(NamedTuple):
    """The study that a chart shows."""

    grid: Grid
    """Its ``settings`` lack the runs that cannot be planned again, as after a result was pickled."""
    results: Sequence[Result]
    layout: Layout
    folder: Path | None = None
    """The folder of the study. It is None in Python, where the user's code may run again."""
    along: str = ""
    """The setting on the horizontal axis of the kind "along"."""

    @property
    def included(self) -> list[Result]:
        """The runs that the layout includes."""
        return [*filter(self.layout.includes, self.results)]


class Chart(NamedTuple):
    """A figure with its numbers."""

    figure: Figure
    records: Records
    """The rows of its CSV file. They have the same keys, of which the first two are "panel" and "line"."""
    caption: str
    text: str
    """The table that is printed, with its notes."""

    def to_frame(self) -> Any:
        """Return the numbers as a frame, with the printed table in ``attrs["notes"]``."""
        frame = import_optional_module("summary", "pandas", "pandas").DataFrame(self.records)
        frame.attrs["notes"] = self.text.splitlines()
        return frame


def make_chart(kind: str, sweep: Sweep, width: int = 0) -> Chart:
    """Return a chart that is ``width`` columns of a paper wide, or as wide as it needs if ``width`` is 0."""
    if kind not in CHART_TITLES:
        raise ConfigError(f"kind is {kind!r}. Give 'breakdown', 'spectral-gap' or 'tasks', or leave it out.")
    if sweep.layout.against or sweep.layout.worst or sweep.layout.worst_rank:
        raise ConfigError(f"against and worst are for the table of a study. Leave them out of {kind!r}.")
    check_layout(sweep.layout, sweep.grid.over, with_reference=False)
    import_optional_module("report", "matplotlib", "matplotlib", "report")
    from matplotlib import rc_context

    module = import_module(f"dmtl.study._plots._{kind.replace('-', '_')}")
    with rc_context(PAPER_STYLE):
        chart: Chart = module.draw_chart(sweep, width)
    return chart
