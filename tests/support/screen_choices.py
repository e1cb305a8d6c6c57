"""The choice of ``--screen auto`` for each method and kind of data. This module rewrites tests/screen_choices.json."""

import json
from pathlib import Path

import dmtl
from dmtl.settings.registry import BUILTIN
from dmtl.settings.specs import get_setting_types

TABLE = Path(__file__).parents[1] / "screen_choices.json"
NUMBERS = {"data": "synthetic:rows=20,features=3"}
CLASSES = {"data": "digits", "test": 0.9}
KINDS = {
    "different regressions": NUMBERS,
    "equal classifiers": CLASSES | {"partition": "iid"},
    "common test set": CLASSES | {"partition": "shards", "test_set": "common"},
    "neural networks": NUMBERS | {"task": "mlp:hidden=4"},
}
METHODS = sorted(BUILTIN["algorithm"])


def make_settings(method, kind):
    needs_step_size = kind == "neural networks" and "step_size" in get_setting_types("algorithm", method)
    method += ":step_size=0.05" * needs_step_size
    job = {"algorithm": method, "screen": "auto", "topology": "complete", "ranks": 6, "rounds": 3, "baseline": False}
    return job | KINDS[kind]


def describe_choice(method, kind):
    try:
        plan = dmtl.plan(dmtl.load(make_settings(method, kind)))
        plan.node(0)
    except (dmtl.CompatibilityError, dmtl.ConfigError):
        return "refused"
    return "+".join(part["name"] for part in plan.config.screen) + ", personalised" * bool(plan.config.personalise)


if __name__ == "__main__":
    choices = {method: {kind: describe_choice(method, kind) for kind in KINDS} for method in METHODS}
    TABLE.write_text(json.dumps(choices, indent=1) + "\n", "utf-8")
