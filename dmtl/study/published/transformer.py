"""A character-level transformer, trained by eight ranks that exchange every fifty steps."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from functools import cache, partial
from itertools import product
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np

from dmtl.api.simulate import simulate
from dmtl.core.types import Mat, Vec
from dmtl.study.published._published import Figure, Published, Rows, extend_spec, make_dataset, make_decay_schedule
from dmtl.tasks.torch import Torch, TorchTask

RANKS, LENGTH, BATCH = 8, 64, 8
"""The number of ranks, the characters in a row, and the rows of a rank in a step."""
STEP, FIRST_STEP = 0.001, 0.003
"""The step sizes of AdamW in the training and in the pretraining."""
FIRST, STEPS, QUICK_STEPS, EVERY = 600, 600, 200, 50
"""The steps of the common pretraining, of every rank after it (in a full and a quick run), and between exchanges."""
BLOCK = 64
"""The number of successive rows that are assigned together to the training, held-out or test part."""
SYMBOLS = 96
"""The number of symbols, which are the printable characters of ASCII and a line feed that replaces all others."""
FINAL_STEP_RATIO = 0.1
"""The ratio of the last step size to the first, in runs whose step size decays."""
EPSILON = 3e-4
"""The epsilon of AdamW on ranks that take local steps between exchanges."""
ALONE = "local-gossip:share_squares=false,outer_step=1,momentum=0"
"""The method that amounts to plain AdamW on a rank without neighbours."""
OWN_SQUARES = "local-gossip:share_squares=false"
LESS_MOMENTUM = f"{OWN_SQUARES},momentum=0.8,outer_step=0.8"
CORRECTED_METHOD = f"{LESS_MOMENTUM},correction=0.9"
METHODS: Mapping[str, tuple[str, dict[str, Any]]] = {
    "synchronous, each step": ("all-reduce", {"epsilon": 1e-8}),
    "every 50 steps": ("local-gossip", {}),
    "... own squares, 4 bits a number": (OWN_SQUARES, {"compressor": "quantise:bits=4"}),
    "... on a ring": ("local-gossip", {"graph": "ring"}),
    "... while training goes on": ("local-gossip:overlap=true", {}),
    "... one rank dead after 200 steps, one Byzantine": (
        "local-gossip",
        {"screen": "cs-plus:b=2", "byzantine": {"2": "sleeper:t0=4,inner=silent", "5": "alie"}},
    ),
    "... both silent from the start": ("local-gossip", {"byzantine": {"2": "silent", "5": "silent"}}),
    "a quarter of the model every 12 steps": ("local-gossip:parts=4", {"every": 12}),
    "no exchange": (ALONE, {"graph": "none"}),
    "synchronous, falling steps": ("all-reduce", {"epsilon": 1e-8, "step_size": 0.003, "last": FINAL_STEP_RATIO}),
    "every 50 steps, falling, corrected, 4 bits": (
        CORRECTED_METHOD,
        {"compressor": "quantise:bits=4", "step_size": 0.003, "last": FINAL_STEP_RATIO},
    ),
}
"""The method and the conditions of each row."""
LONG_STEPS = 1560
"""The steps of the longer training, which are 2.6 times those of the pretraining."""
SYNCHRONOUS_CONDITIONS = {"steps": LONG_STEPS, "step_size": 0.009, "last": 0.06, "weight_decay": 0.25, "epsilon": 1e-8}
RARE_EXCHANGE_CONDITIONS = {
    "steps": LONG_STEPS,
    "step_size": 0.004,
    "last": FINAL_STEP_RATIO,
    "weight_decay": 0.02,
    "every": 52,
    "compressor": "quantise:bits=4",
}
"""Rare exchanges, which send a hundredth of the bytes of an all-reduce in each step.

The weight decay is small, because the outer momentum multiplies it.
"""
ATTACKED_CONDITIONS = {
    **RARE_EXCHANGE_CONDITIONS,
    "screen": "cs-plus:b=2",
    "byzantine": {"2": "sleeper:t0=10,inner=silent", "5": "alie"},
}
CAUTIOUS_METHOD = f"{LESS_MOMENTUM},correction=0.6,lookahead=false"
"""The method for runs with a screen. Its correction is weaker, because a correction multiplies the screen's bias."""
LONG_METHODS: Mapping[str, tuple[str, dict[str, Any]]] = {
    "synchronous": ("all-reduce", SYNCHRONOUS_CONDITIONS),
    "every 52 steps, 4 bits": (f"{CORRECTED_METHOD},lookahead=false", RARE_EXCHANGE_CONDITIONS),
    "... one rank dead after 520 steps, one Byzantine": (CAUTIOUS_METHOD, ATTACKED_CONDITIONS),
    "... the same, all ranks have all pages": (CAUTIOUS_METHOD, {**ATTACKED_CONDITIONS, "all_pages": True}),
    "every 52 steps, 4 bits, with lookahead": (CORRECTED_METHOD, RARE_EXCHANGE_CONDITIONS),
    "... and without the correction": (LESS_MOMENTUM, RARE_EXCHANGE_CONDITIONS),
    "synchronous, without the pages of these two": ("all-reduce", {**SYNCHRONOUS_CONDITIONS, "without": [2, 5]}),
}
"""The method and the conditions of each row in the table of the longer training."""


def _make_settings(method: str, conditions: Mapping[str, Any], step_size: float = STEP) -> dict[str, Any]:
    return {"method": method, "step_size": step_size, "epsilon": EPSILON, **conditions}


CANDIDATES = {
    row: [
        _make_settings(METHODS[row][0], {"epsilon": epsilon}, size)
        for size in (0.0003, 0.001, 0.003)
        for epsilon in (1e-8, EPSILON)
    ]
    for row in ("synchronous, each step", "every 50 steps")
} | {
    row: [
        _make_settings(*LONG_METHODS[row]) | {"step_size": size, "weight_decay": decay, "last": last}
        for size, decay, last in product(*values)
    ]
    for row, values in {
        "synchronous": ((0.009, 0.011), (0.17, 0.25), (0.03, 0.06)),
        "every 52 steps, 4 bits": ((0.004, 0.006), (0.02, 0.25), (0.03, FINAL_STEP_RATIO)),
    }.items()
}
"""The candidate settings of the tuned rows. Other rows take the settings of their method in the same table."""


def load_text_rows() -> Mat:
    """Return the text of Python's built-in help topics as rows (m, LENGTH + 1) of symbols."""
    from pydoc_data.topics import topics

    text = "\n".join(topics[name] for name in sorted(topics)).encode("ascii", "replace")
    symbols = np.frombuffer(text, np.uint8).astype(np.int64) - 31
    symbols = np.where((symbols > 0) & (symbols < SYMBOLS), symbols, 0).astype(np.float32)
    starts = np.arange(0, len(symbols) - LENGTH, LENGTH)
    windows: Mat = symbols[starts[:, None] + np.arange(LENGTH + 1)]
    return windows


@dataclass(frozen=True, eq=False)
class Pretrained(TorchTask):
    """A task whose model starts at ``first``, the result of a common pretraining."""

    first: Vec

    def start(self, rng: np.random.Generator) -> Vec:
        """Return the pretrained model."""
        return self.first


@cache
def _pretrain_model(seed: int, steps: int) -> Vec:
    """Return the model (d,) after the given number of AdamW ``steps`` on the pooled rows of all ranks."""
    rule = extend_spec(ALONE, steps=1, step_size=FIRST_STEP)
    tasks = _build_tasks(is_pooled=True)[0]
    model: Vec = simulate("complete", tasks, rule, rounds=steps, seed=seed, dtype="float32", curves=False).models[0]
    return model


@cache
def _build_tasks(
    is_pooled: bool, excluded_ranks: tuple[int, ...] = (), all_pages: bool = False
) -> tuple[list[TorchTask], TorchTask]:
    """Return the tasks of the ranks, and one with the held-out and the test rows.

    A rank has successive pages of the text, or with ``all_pages`` the whole training text. With ``is_pooled``, a single
    task has the rows and the batches of all ranks but those in ``excluded_ranks``, and therefore the gradients of their
    all-reduce.
    """
    x = load_text_rows()
    block = np.arange(len(x)) // BLOCK
    order = np.random.default_rng(0).permutation(block[-1] + 1)[block]
    held_out_rows, test_rows, training_rows = x[order < 8], x[(order >= 8) & (order < 20)], x[order >= 20]
    shares = [
        training_rows if all_pages else share
        for rank, share in enumerate(np.array_split(training_rows, RANKS))
        if rank not in excluded_ranks
    ]
    module = f"{__package__}._character_model"
    network = Torch(f"{module}:Transformer", loss=f"{module}:mean", batch=BATCH * (len(shares) if is_pooled else 1))

    def add_dummy_targets(part: Mat) -> Rows:
        return part, np.zeros(len(part))  # The rows contain the targets.

    tasks = [
        network.build(make_dataset(add_dummy_targets(part), 0))
        for part in ([np.concatenate(shares)] if is_pooled else shares)
    ]
    return tasks, network.build(
        make_dataset(
            add_dummy_targets(training_rows[:1]), 0, add_dummy_targets(held_out_rows), add_dummy_targets(test_rows)
        )
    )


def _make_pretrained_task(task: TorchTask, initial_model: Vec) -> Pretrained:
    """Return a task whose model starts at ``initial_model`` (d,)."""
    arguments = {field.name: getattr(task, field.name) for field in fields(TorchTask) if field.init}
    return Pretrained(**arguments, first=initial_model)


def _run_experiment(settings: Mapping[str, Any], seed: int, is_quick: bool, path: Path) -> Mapping[str, float]:
    """Return the test perplexity of the honest ranks' models, and the megabytes that a rank sends.

    The metric "held_out" is minus the perplexity on the held-out rows, so that larger is better.
    """
    method, steps, local_steps = (
        settings["method"],
        QUICK_STEPS if is_quick else settings.get("steps", STEPS),
        settings.get("every", EVERY),
    )
    local_steps = min(local_steps, steps)
    initial_model = _pretrain_model(seed, QUICK_STEPS if is_quick else FIRST)
    rounds = steps if method == "all-reduce" else steps // local_steps
    adam_settings = {
        "step_size": make_decay_schedule(settings["step_size"], settings.get("last", 1), rounds),
        "epsilon": settings["epsilon"],
    }
    adam_settings["weight_decay"] = settings.get("weight_decay", 0.0)
    run_quietly = partial(simulate, seed=seed, dtype="float32", curves=False)
    excluded_ranks = tuple(settings.get("without", ()))
    tasks, evaluation_task = _build_tasks(method == "all-reduce", excluded_ranks, settings.get("all_pages", False))
    pretrained_tasks = [_make_pretrained_task(task, initial_model) for task in tasks]
    if method == "all-reduce":
        run = run_quietly("complete", pretrained_tasks, extend_spec(ALONE, steps=1, **adam_settings), rounds=rounds)
        bytes_sent = rounds * 2 * (1 - 1 / (RANKS - len(excluded_ranks))) * run.models[0].nbytes
        models = run.models
    else:
        byzantine = {int(rank): attack for rank, attack in settings.get("byzantine", {}).items()}
        graph = settings.get("graph", "complete")
        run = run_quietly(
            nx.empty_graph(RANKS) if graph == "none" else graph,
            pretrained_tasks,
            extend_spec(method, steps=local_steps, **adam_settings),
            rounds=rounds,
            screen=settings.get("screen", "average"),
            compressor=settings.get("compressor"),
            byzantine=byzantine,
        )
        neighbours = {"ring": 2, "complete": RANKS - 1, "none": 0}[graph]
        bytes_sent = rounds * neighbours * run.message_bytes
        models = np.delete(run.models, list(byzantine), axis=0)
    scores = [evaluation_task.evaluate(model) for model in models]
    test, held_out = (float(np.exp(np.mean([row[f"{part}_loss"] for row in scores]))) for part in ("test", "held_out"))
    return {"perplexity": test, "megabytes": bytes_sent / 1e6, "held_out": -held_out}


STUDY = Published(
    "A character-level transformer on eight ranks, on the manual of Python",
    "Douillard et al., DiLoCo: distributed low-communication training of language models, 2023",
    "perplexity of a character on test rows, mean over honest ranks, and megabytes that a rank sends",
    [
        Figure(table, row, column, "", _make_settings(*given), column)
        for table, methods in ((f"{STEPS} steps", METHODS), (f"{LONG_STEPS:,} falling steps", LONG_METHODS))
        for row, given in methods.items()
        for column in ("perplexity", "megabytes")
    ],
    _run_experiment,
    130.0,
    lambda figure: figure.settings["method"] in ("all-reduce", "local-gossip") and len(figure.settings) == 3,
    (
        "All ranks are neighbours where nothing else is said. All rows use as many characters.",
        f"All start from the same model, after {FIRST} synchronous steps, as in the paper. Later steps count.",
        "An all-reduce sends 2 (n - 1) / n models in each step.",
        f"Own squares: ranks keep the mean squares of AdamW to themselves. Falling steps end at "
        f"{FINAL_STEP_RATIO:.0%}.",
        "The text is that of 'help()'. It depends on the version of Python, and so do the perplexities.",
    ),
)
