"""Write docs/screens.md from the docstrings of screens and attacks: ``python docs/site/screens.py``."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from textwrap import fill

from papers import cite_last_paragraph

from dmtl.cli._docstrings import Page, read_page
from dmtl.cli.show import KNOWLEDGE, read_knowledge
from dmtl.settings.registry import list_component_names
from dmtl.study._suite import STANDARD_ATTACKS

PAGE = """\
# Screens and attacks

A *screen* takes the place of the average of a rank's own vector and those of its k neighbours. Any function of these
rows is a screen. It gets an array of shape (1 + k, d), with the rank's own vector first, and returns one vector.
Save this as `mine.py`:

```python
import numpy as np


def trim(rows, f):
    f = min(f, (len(rows) - 1) // 2)
    return np.sort(rows, axis=0)[f : len(rows) - f].mean(axis=0)
```

```
dmtl study --data digits --ranks 10 --topology complete --rounds 30 \\
    --byzantine 2 --over screen=mine.py:trim,median --over attack=standard
```

Further arguments are settings, as in `mine.py:trim:f=3`. In Python, write `screen=trim`, or give
[an object or a subclass of `dmtl.Screen`](python.md#methods-and-screens).

A study of screens that names no method runs `diffusion`, which shows their failures. `adaptive-gossip` would hide them,
because ranks weaken their coupling if messages do not fit their rows.

## Missing rows

If a message is lost, withheld or invalid, your screen gets a copy of the rank's own vector in its place. Each copy
holds the rank back, so a built-in screen gets only as many as its budget needs.

On a changing graph, an inactive link gives no row. A class can state by `least_neighbours()` how many neighbours it
needs, and then gets copies up to that number. dmtl lowers an unstated `b` or `f` until every rank has enough
neighbours.

These differences would bias a comparison, so a study with a screen of yours turns on the setting `equal_screens`. Every
screen then gets a row for every link, which slows medians. All screens also get the same default step size, and
`adaptive-gossip` does not read their trust.

## What to try first

The screen `auto` is [dmtl's own choice](choices.md#the-screen). No screen wins everywhere in [the
ranking](../benchmarks/screens.md), so compare a new rule with those that suit your setting:

|setting|compare with|weak baselines|
|-|-|-|
|one model, full gradients|`auto`, `nnm+median`, `geometric-median`|`krum`; the plain `median` if classes are skewed|
|one model, mini-batches|`auto` and `geometric-median` with `momentum=0.9`, \
and `smea` without it|`ios`, clipping without `tolerance`|
|related tasks|`auto`, `nnm+median`, `geometric-median`|`step-clipping`, which keeps little of the gain of gossip|
|clusters of tasks|`gate-cap-anchor`, `ubar`, `loss-weighted`|medians and trimmed means, which mix the clusters|

With mini-batches, [momentum helps most screens](../benchmarks/screens.md#with-momentum).
If the tasks form clusters, use `--algorithm auto`. Gossip behind `--screen auto` mixes the clusters, and gains less.

`dmtl leaderboard` orders the screens differently. It has only linear models, less skewed classes, longer runs and other
attacks, and no clusters.

One attack says little about a defence, so `attack=standard` [runs a suite](experiments.md#the-worst-attack):
{suite}.
In [an audit](../benchmarks/screens.md#what-the-suite-finds), `teach:lesson=ascent` did more harm to the trimmed
mean and the geometric median with full gradients.
`hug` also shows what an attacker can do who knows its victims' rows.

`dmtl show NAME` has the settings, the exact rule and all sources. The tables name the first source, which for some rows
gave only a part of the rule or the model of the attacker.

## Screens

A rule gets m = 1 + k vectors. Its *budget* b or f is the number of attackers that it expects, and q is a setting.
The column *neighbours* says how many neighbours a rank needs for the screen to withstand b Byzantine ones in one
round. A plain b means that all may be Byzantine, since the screen limits their pull or tests their loss;
`step-clipping` still needs one honest neighbour. A dash means that the rule withstands none by itself. Only a few
screens have a [guarantee over a whole run](how-it-works.md#what-is-guaranteed).

|screen|rule|neighbours|paper|
|-|-|-|-|
{screens}

A *pre-screen* changes the messages before a screen combines them, as in `--screen nnm+median`.

|pre-screen|rule|neighbours|paper|
|-|-|-|-|
{pre_screens}

## Attacks

An attacker knows only *itself*, or also its neighbours' *messages* of the current round, or *everything*: these
messages, the graph, the screen and the data of all ranks. The table holds for the default settings.
`dmtl list poisons` names the attacks that falsify rows instead of messages, such as `label-flip`.

Against methods that [seal](auto.md#what-a-byzantine-rank-can-do) their records, an attack departs from its paper, and
is called once on the local models. These are `mixed-model`, screened penalties and `empirical-bayes:sealed=true`. The
attacker seals the model that it would send to its first honest neighbour, or a summary that supports it, and relays
honestly. A `sleeper` wakes too late for that.

|attack|message|knows|paper|
|-|-|-|-|
{attacks}
"""
SHORT_KNOWLEDGE = {KNOWLEDGE["own"]: "itself", KNOWLEDGE["rushing"]: "messages", KNOWLEDGE["omniscient"]: "everything"}
BUDGETS = (1, 2, 3, 4)
MAX_NEIGHBOURS = 64


def count_neighbours(page: Page, byzantine: int) -> int:
    """Return the fewest neighbours with which a rule withstands that many Byzantine ones, or 0 if it never does."""
    budget = {setting.name: byzantine for setting in page.settings if setting.name in ("b", "f")}
    rule = page.component(**{**page.component.example, **budget})
    counts = range(max(byzantine, rule.least_neighbours()), MAX_NEIGHBOURS)
    return next((count for count in counts if rule.capacity(count) >= byzantine), 0)


def describe_neighbours(page: Page) -> str:
    """Return the neighbours that a rule needs, as a formula in the number b of Byzantine ones."""
    counts = [count_neighbours(page, byzantine) for byzantine in BUDGETS]
    if not any(counts):
        return "\N{EN DASH}"
    factor = counts[1] - counts[0]
    extra = counts[0] - factor
    if extra < 0 or counts != [factor * byzantine + extra for byzantine in BUDGETS]:
        return f"{counts[0]} for b = 1, {counts[1]} for b = 2"
    multiple = "b" if factor == 1 else f"{factor}b"
    return f"{multiple} + {extra}" if extra else multiple


def describe_knowledge(page: Page) -> str:
    """Return what an attacker knows, in the short terms of the page."""
    knowledge = read_knowledge(page)
    return SHORT_KNOWLEDGE.get(knowledge, knowledge)


def describe_rule(page: Page) -> str:
    """Return the first line of a description, without a heading that only repeats the name."""
    heading, _, rule = page.summary.partition(": ")
    if heading.lower().replace(" ", "-") != page.name:
        return page.summary
    return rule[0].upper() + rule[1:]


def name_paper(page: Page) -> str:
    """Return the first source of a component, or say that it has none."""
    if paper := cite_last_paragraph(page):
        return paper
    if not re.search(r"\n(A direct construction|There is no paper|Ours\.)", page.doc):
        raise ValueError(f"{page.name!r} names no source. End its docstring with a citation, or with 'Ours.'")
    return "ours"


def write_rows(kind: str, describe_needs: Callable[[Page], str]) -> str:
    """Return the rows of the table of one kind of component."""
    pages = (read_page(kind, name) for name in list_component_names(kind))
    return "\n".join(
        f"|`{page.name}`|{describe_rule(page)}|{describe_needs(page)}|{name_paper(page)}|" for page in pages
    )


def write_page() -> str:
    """Return the text of the page."""
    return PAGE.format(
        suite=fill(", ".join(f"`{name}`" for name in STANDARD_ATTACKS), 120, break_on_hyphens=False),
        screens=write_rows("screen", describe_neighbours),
        pre_screens=write_rows("pre-screen", describe_neighbours),
        attacks=write_rows("attack", describe_knowledge),
    )


if __name__ == "__main__":
    (Path(__file__).parents[1] / "screens.md").write_text(write_page(), "utf-8")
