"""Helpers that the figures of runs and of studies share: panels, legends, scales, and image files.

matplotlib is imported when a figure is made. pyplot is not used, because its global state would keep figures in memory.
"""

from __future__ import annotations

import gc
from collections.abc import Mapping, Sequence
from functools import partial
from io import BytesIO
from math import ceil
from pathlib import Path
from textwrap import fill
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Literal

import numpy as np
from numpy.typing import ArrayLike

from dmtl.core.errors import ConfigError
from dmtl.inputs.text import escape_controls
from dmtl.results.outputs import check_outputs
from dmtl.results.report.lettering import add_fallback_fonts, escape_label
from dmtl.results.storage.folder import open_atomically, translate_write_errors

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

WIDTHS = {1: 3.3, 2: 6.9}
"""The width in inches of a figure over one or two columns of a paper."""
PAPER_STYLE: Any = {"font.size": 8, "legend.fontsize": 7, "pdf.fonttype": 42}
"""Publishers refuse the fonts of type 3, which are matplotlib's default."""
ALONE_LINE: Mapping[str, Any] = MappingProxyType(
    {"color": "black", "linestyle": "--", "linewidth": 1.1, "label": "learning alone"}
)
OFF_SCALE = "diverged or off the scale"
_HOLLOW_LABEL = "no guarantee"
_CAPTION_PREFIX = b"Figure. "
"""The beginning of every caption, which distinguishes a caption file from a text file of the user."""


def make_empty_figure(width: float, height: float) -> Figure:
    """Return an empty figure; width and height are in inches."""
    from matplotlib.figure import Figure

    gc.collect(1)  # Earlier figures are cycles that hold their pixels, and commands rarely collect garbage.
    figure = Figure(figsize=(width, height), layout="constrained")
    # Without this method, a notebook shows figures only after pyplot has drawn one.
    vars(figure)["_repr_png_"] = partial(render_figure, figure, ".png", 100, bbox_inches="tight")
    return figure


def mark_sparse_points(values: ArrayLike) -> dict[str, Any]:
    """Return the style that marks a curve's points if it has at most ten, since its lines may then mislead."""
    return {"marker": "o", "markersize": 3.5} if np.isfinite(values).sum() <= 10 else {}


def make_panels(
    titles: Sequence[str], width: float, min_width: float, height: float, shares_scale: bool = False
) -> tuple[Figure, list[Axes]]:
    """Return a figure of that ``width`` with a panel for each title, and the panels.

    ``min_width`` and ``height`` are those of one panel. All sizes are in inches.
    """
    rows = ceil(len(titles) / int(width / min_width))
    columns = ceil(len(titles) / rows)
    figure = make_empty_figure(width, height * rows)
    for axes in figure.subplots(rows, columns, squeeze=False, sharey=shares_scale).flat[len(titles) :]:
        axes.remove()
    for axes, title in zip(figure.axes, titles, strict=True):
        axes.set_title(fill(escape_label(title), int(13 * width / columns)), fontsize=8)
    return figure, figure.axes


def style_axes(axes: Axes) -> None:
    """Remove the frame and add horizontal grid lines."""
    axes.spines[["top", "right"]].set_visible(False)
    axes.set_axisbelow(True)
    axes.grid(True, axis="y", color="#dddddd", linewidth=0.7)


def draw_hollow(axes: Axes, across: ArrayLike, up: ArrayLike, colour: Any = "black", marker: str = "o") -> None:
    """Draw hollow markers for the points that no guarantee covers; ``across`` and ``up`` are their x and y values."""
    if np.size(across):
        style: dict[str, Any] = {"s": 18, "facecolors": "white", "linewidths": 0.9}
        axes.scatter(across, up, marker=marker, edgecolors=[colour], zorder=3, clip_on=False, in_layout=False, **style)
        axes.scatter([], [], edgecolors="0.3", label=_HOLLOW_LABEL, **style)


def add_legend(figure: Figure, title: str = "") -> None:
    """Add a legend with each name once and as many columns as fit into the figure, which grows by its height."""
    handles = {}
    for axes in figure.axes:
        for handle, label in zip(*axes.get_legend_handles_labels(), strict=True):
            handles[fill(label, int(14 * figure.get_figwidth()))] = handle
    labels = sorted(
        handles, key=lambda label: (label in (OFF_SCALE, _HOLLOW_LABEL), label.startswith(ALONE_LINE["label"]))
    )
    style: dict[str, Any] = {"loc": "outside upper center", "title": title or None, "frameon": False}
    for columns in sorted({ceil(len(labels) / rows) for rows in range(1, len(labels) + 1)}, reverse=True):
        legend = figure.legend([handles[label] for label in labels], labels, ncols=columns, **style)
        box = legend.get_window_extent()
        if columns == 1 or box.width < 0.97 * figure.bbox.width:
            figure.set_figheight(figure.get_figheight() + box.height / figure.dpi)
            return
        legend.remove()


def choose_scale(axes: Axes) -> None:
    """Make the y axis logarithmic if all finite values are positive and span more than a factor of ten.

    A panel without finite values gets the text "no values" and no ticks.
    """
    lines = [line for panel in axes.get_shared_y_axes().get_siblings(axes) for line in panel.get_lines()]
    values = np.concatenate([np.asarray(line.get_ydata(), dtype=float) for line in lines])
    values = values[np.isfinite(values)]
    if not len(values):
        axes.text(0.5, 0.5, "no values", ha="center", va="center", transform=axes.transAxes, color="#555555")
        axes.set_xticks([])
        axes.set_yticks([])
    elif values.min() > 0 and values.max() > 10 * values.min():
        set_log_scale(axes, values.max() / values.min())


def limit_to_rates(axes: Axes, direction: Literal["x", "y"] = "y") -> None:
    """Cut the axis of a rate at 0 and 1, which its intervals and margins may exceed."""
    low, high = axes.get_xlim() if direction == "x" else axes.get_ylim()
    axes.set(**{f"{direction}lim": (max(low, 0), min(high, 1))})


def set_log_scale(axes: Axes, span: float, direction: Literal["x", "y"] = "y") -> None:
    """Make an axis logarithmic for values whose ratio is ``span``. Few decades get plain labels, also at 2 and 5."""
    from matplotlib.ticker import LogLocator, NullFormatter, StrMethodFormatter

    axes.set(**{f"{direction}scale": "log"})
    if span > 1000:
        return
    axis = axes.xaxis if direction == "x" else axes.yaxis
    axis.set_major_formatter(StrMethodFormatter("{x:g}"))
    axis.set_minor_locator(LogLocator(subs=(2, 5)))
    axis.set_minor_formatter(StrMethodFormatter("{x:g}") if span < 100 else NullFormatter())


def render_figure(figure: Figure, suffix: str, dpi: int = 200, **options: Any) -> bytes:
    """Return a figure as the bytes of a file with that suffix."""
    if figure.get_layout_engine():  # Otherwise ``fix_layout`` has added the fonts.
        add_fallback_fonts(figure)
    stream = BytesIO()
    figure.savefig(stream, format=suffix[1:].lower(), dpi=dpi, **options)
    return stream.getvalue()


def fix_layout(figure: Figure, dpi: int = 200) -> Figure:
    """Arrange a finished figure for good, and return it. Otherwise matplotlib draws it twice for every file."""
    from matplotlib.backends.backend_agg import FigureCanvasAgg

    FigureCanvasAgg(add_fallback_fonts(figure))
    figure.set_dpi(dpi)
    if engine := figure.get_layout_engine():
        engine.execute(figure)
        figure.set_layout_engine(None)
    return figure


def render_png(figure: Figure) -> bytes:
    """Return a figure as PNG bytes for an HTML page; equal figures give equal bytes."""
    box = fix_layout(figure, 160).get_tightbbox().padded(0.1)  # The box "tight" would cost a further drawing.
    return render_figure(figure, ".png", 160, bbox_inches=box, facecolor="white", metadata={"Software": None})


def check_suffix(path: Path) -> None:
    """Raise ConfigError unless the path ends in .pdf, .svg or .png."""
    if path.suffix.lower() not in (".pdf", ".svg", ".png"):
        raise ConfigError(f"{str(path)!r} has an unknown suffix. Allowed: .pdf, .svg, .png.")


def locate_caption(figure: Path) -> Path:
    """Return the file of a figure's caption: NAME.txt, or NAME.caption.txt if that holds another text."""
    path = figure.with_suffix(".txt")
    if path.is_file():
        with translate_write_errors(path.parent), path.open("rb") as file:
            if file.read(len(_CAPTION_PREFIX)) != _CAPTION_PREFIX:
                return figure.with_suffix(".caption.txt")
    return path


def write_figure(files: Mapping[Path, bytes], caption: str) -> None:
    """Write the files of one figure, and its caption beside the first."""
    first_path = next(iter(files))
    check_outputs([locate_caption(first_path)])
    with translate_write_errors(first_path.parent):
        first_path.parent.mkdir(parents=True, exist_ok=True)
        for path, content in {
            locate_caption(first_path): _CAPTION_PREFIX + f"{escape_controls(caption)}\n".encode(),
            **files,  # They come last, since the caption shows that they are dmtl's.
        }.items():
            with open_atomically(path) as file:
                file.write(content)
