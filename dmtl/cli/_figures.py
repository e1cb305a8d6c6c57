"""Writes the figures of ``dmtl report``, both those that its options request and those for its HTML pages.

A ``Source`` is one run in a figure. Some figures need curves that a run has not stored, and repeat
the run to get them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from dmtl.cli._console import print_notice
from dmtl.core.errors import ConfigError
from dmtl.inputs.text import join_first_items
from dmtl.results.outputs import check_outputs
from dmtl.results.report._canvas import (
    PAPER_STYLE,
    check_suffix,
    fix_layout,
    locate_caption,
    render_figure,
    write_figure,
)
from dmtl.results.report.page import Picture
from dmtl.results.scores.limits import limit_resources
from dmtl.results.scores.reader import Run

if TYPE_CHECKING:
    from dmtl.study._plots._charts import Sweep
    from dmtl.study._plots.drawing import Plot
    from dmtl.study._plots.sources import Source
    from dmtl.study._results import Result
    from dmtl.study.statistics import Table

_TITLES = {
    "convergence": "Convergence",
    "gap": "Optimality gap",
    "relations": "Task relations",
    "features": "Selected features",
    "trust": "Trust on each link",
}
_MAX_PAGE_PANELS = 9
"""The most panels of a figure that a study's page draws without a request. Drawing is most of the page's time."""
_PAGE_SECONDS = 20
"""The maximum time that an HTML page spends on repeating runs for a figure that the user has not requested."""


class Request(NamedTuple):
    """The options of ``dmtl report`` that concern figures."""

    plots: Sequence[str] = ()
    figure: str = ""
    metric: str = ""
    along: str = ""
    width: int = 0
    labels: Sequence[str] = ()
    no_baseline: bool = False
    sweep: Sweep | None = None
    """The study that is reported, if it is one."""
    runs: Sequence[Run] = ()
    """The runs that are reported otherwise."""

    def read_labels(self, names: Collection[str]) -> dict[str, str]:
        """Return the label of each of the ``names``, which is the name itself unless ``--label NAME=LABEL`` is given.

        Both a name and its label may contain an equals sign.
        """
        labels = {name: name for name in names}
        for text in self.labels:
            name = max((name for name in names if text.startswith(f"{name}=")), key=len, default="")
            if not name or text == f"{name}=":
                raise ConfigError(
                    f"--label is {text!r}. Write NAME=LABEL for one of {join_first_items([*labels], 12)}."
                )
            labels[name] = text.removeprefix(f"{name}=")
        if len({*labels.values()}) < len(labels):
            raise ConfigError("--label gives two lines the same name. Give each its own.")
        return labels

    def _list_kinds(self) -> Sequence[str]:
        """Return the kinds of the requested figures. Without ``--plot`` that is curves, or a metric along a setting."""
        from dmtl.study._plots._along import has_varied_budget
        from dmtl.study._plots.drawing import CURVE_AXES

        is_setting = self.along not in ("", *CURVE_AXES) or (self.sweep and self.along in self.sweep.grid.over)
        is_budget = self.along == "bytes" and self.sweep and has_varied_budget(self.sweep)
        return self.plots or ["along" if is_setting or is_budget else "convergence"]

    def write(self, sources: Sequence[Source], folder: Path) -> None:
        """Write the requested figures into the ``--figure`` file, or else as PNG and PDF into ``folder``.

        Raises ConfigError if the options contradict each other. If a figure cannot be drawn, the others are written
        before it is raised.
        """
        from dmtl.study._plots._charts import CHART_TITLES
        from dmtl.study._plots.drawing import CURVE_AXES

        kinds = self._list_kinds()
        if self.figure and len(kinds) > 1:
            raise ConfigError(f"--figure names one file, and --plot asks for {len(kinds)} figures. Use --out FOLDER.")
        if self.metric and {"convergence", *CHART_TITLES}.isdisjoint(kinds):
            raise ConfigError(f"--plot {kinds[0]} takes no --metric. Leave it out.")
        if self.along not in ("", *CURVE_AXES) and (self.plots or not self.sweep):
            raise ConfigError(
                f"--along is {self.along!r}. Curves take rounds, bytes or seconds. A varied setting needs a study, and "
                "no --plot."
            )
        if self.along and {"convergence", "gap", "along"}.isdisjoint(kinds):
            raise ConfigError(f"--plot {kinds[0]} takes no --along. Leave it out.")
        refusals = []
        for kind in kinds:
            paths = [Path(self.figure)] if self.figure else [folder / f"{kind}.png", folder / f"{kind}.pdf"]
            try:
                plot = self._write_plot(kind, sources, paths)
            except ConfigError as error:  # The other figures are still written.
                refusals.append(str(error))
                continue
            print(plot.text, end="", flush=True)
            for sentence in plot.omissions:
                print_notice(sentence, warning=True)
            print_notice(f"the figure is in {' and '.join(map(str, paths))}")
            print_notice(
                f"its numbers are in {paths[0].with_suffix('.csv')}, and its caption in {locate_caption(paths[0])}"
            )
        if refusals:
            raise ConfigError(" Also, ".join(dict.fromkeys(refusals)))

    def write_page_figures(self, sources: Sequence[Source], folder: Path, with_trust: bool = True) -> list[Picture]:
        """Write the figures for a paper that the HTML page of runs shows, and return the pictures.

        A figure that cannot be drawn has no content, and its caption gives the reason. None is written as PDF, because
        embedding its font takes longer than drawing it. The page has curves and trust of its own, which are drawn a
        second time only on request, or for the means of several seeds.
        """
        pictures = []
        has_missing_curves = any(source.losses and not source.course for source in sources)
        has_seeds = len({(source.panel, source.line) for source in sources}) < len(sources)
        asks_for_curves = bool(self.metric or self.along)
        is_shown = {"convergence": not (has_seeds or asks_for_curves), "trust": True}
        for kind, title in _TITLES.items():
            if kind == "trust" and not with_trust:
                continue
            if is_shown.get(kind) and kind not in self.plots:
                caption = f"The page shows this above. --plot {kind} draws it for a paper, with its numbers."
                pictures.append(Picture("paper", "", b"", title, "", caption))
                continue
            content = b""
            is_limited = kind not in self.plots and (kind == "gap" or has_missing_curves)
            try:
                plot = self._write_plot(kind, sources, [folder / f"{kind}.png"], is_limited)
                content = plot.files[".png"]
                caption = f"{plot.caption} The numbers are in {kind}.csv, and --plot {kind} writes a PDF file."
            except ConfigError as error:
                caption = f"Not drawn: {error}"
            except (TimeoutError, MemoryError):
                caption = f"Not drawn, because repeating the runs takes long. Ask for it with --plot {kind}."
            pictures.append(Picture("paper", f"{kind}.png", content, title, plot.caption if content else "", caption))
        return pictures

    def draw_study_pictures(
        self, table: Table | None, results: Sequence[Result], sources: Sequence[Source]
    ) -> list[Picture]:
        """Return the pictures of a study's page: its table, and the requested plots or else the stored curves.

        No file is written, and no run is repeated without a request.
        """
        from dmtl.study._plots._charts import CHART_TITLES

        pictures = []
        for kind in ("table",) * bool(table) + tuple(self._list_kinds()):
            try:
                content, caption = (
                    _draw_table(table, results) if table and kind == "table" else self._draw_for_page(kind, sources)
                )
            except ConfigError as error:
                content = b""
                caption = f"Not drawn: {error}"
            title = (_TITLES | CHART_TITLES).get(kind, "Final results")
            pictures.append(Picture("paper", "", content, title, caption, caption))
        return pictures

    def _draw_for_page(self, kind: str, sources: Sequence[Source]) -> tuple[bytes, str]:
        """Return a plot as PNG with its caption. Raise ConfigError if it is costly and was not requested."""
        lacks_curves = any(source.losses and not source.course for source in sources)
        if (
            kind == "convergence"
            and not self.plots
            and (lacks_curves or len({source.panel for source in sources}) > _MAX_PAGE_PANELS)
        ):
            raise ConfigError(f"it would take long. Ask for it with --plot {kind}.")
        plot = self._draw_plot(kind, sources, [".png"])
        return plot.files[".png"], plot.caption

    def _draw_plot(self, kind: str, sources: Sequence[Source], suffixes: Sequence[str]) -> Plot:
        """Return a figure of any kind in the formats that the ``suffixes`` name."""
        from dmtl.study._plots._charts import CHART_TITLES, make_chart
        from dmtl.study._plots._scaling import make_scaling_chart
        from dmtl.study._plots.drawing import Plot, draw_plot, render_files

        if kind == "scaling":
            if not self.runs:
                from dmtl.study._cells import SCALING_ADVICE

                raise ConfigError(f"--plot scaling compares runs, and this folder is a study. {SCALING_ADVICE}")
            chart, warnings = make_scaling_chart(self.runs, self.width)
            return Plot(render_files(kind, chart.figure, chart.records, suffixes), chart.caption, warnings, chart.text)
        if kind not in CHART_TITLES:
            return draw_plot(kind, sources, suffixes, self.metric, self.along or "rounds", self.width)
        if not self.sweep:
            raise ConfigError(f"--plot {kind} draws a study, and these folders are runs. See 'dmtl study --help'.")
        chart = make_chart(kind, self.sweep._replace(along=self.along), self.width)
        return Plot(render_files(kind, chart.figure, chart.records, suffixes), chart.caption, (), chart.text)

    def _write_plot(
        self, kind: str, sources: Sequence[Source], paths: Sequence[Path], is_limited: bool = False
    ) -> Plot:
        """Draw one figure, write it to ``paths`` with its numbers and caption, and return it.

        If ``is_limited``, drawing may take only a limited amount of time and memory. Raises ConfigError if it would
        replace a file of the user's.
        """
        from dmtl.results.scores.hindsight import MAX_BYTES

        check_suffix(paths[0])
        csv_path = paths[0].with_suffix(".csv")
        check_outputs(path for path in (*paths, csv_path) if path != Path(self.figure))
        suffixes = [path.suffix for path in paths]
        with limit_resources(MAX_BYTES, _PAGE_SECONDS) if is_limited else nullcontext():
            plot = self._draw_plot(kind, sources, suffixes)
        write_figure({path: plot.files[path.suffix] for path in (*paths, csv_path)}, plot.caption)
        return plot


def _draw_table(table: Table, results: Sequence[Result]) -> tuple[bytes, str]:
    """Return the figure of a study's table as PNG with its caption. Raise ConfigError if it has too many panels."""
    from dmtl.study._figures import choose_width, compose_caption, make_figure

    if len({*map(table.layout.get_group, table.rows)}) > _MAX_PAGE_PANELS:
        raise ConfigError("it would take long. Ask for it with --figure FILE.")
    figure = make_figure(table, choose_width(table), results)
    from matplotlib import rc_context

    with rc_context(PAPER_STYLE):
        return render_figure(fix_layout(figure), ".png"), compose_caption(table._replace(notes_file="page"))
