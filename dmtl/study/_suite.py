"""The suite of attacks for which a study's value ``attack=standard`` stands."""

from __future__ import annotations

from dmtl.core.errors import ConfigError
from dmtl.study.grid import Study

__all__ = ["STANDARD_ATTACKS", "expand_suite"]

STANDARD_ATTACKS = (
    *("sign-flip", "ipm", "alie", "min-max", "fang-trim", "drag", "label-flip", "noise-features"),
    *("forge:aim=erase", "forge:aim=mislead", "forge:aim=pull", "forge:aim=echo"),
)
"""Values of ``--attack`` that apply to every method, and know no victim's rows."""


def expand_suite(study: Study) -> Study:
    """Return the study with the suite in place of the attack 'standard', and with runs that have no attack.

    These runs have no Byzantine ranks if the study varies them, and otherwise their attack is the first one, 'none'.
    """
    labels = study.over.get("attack", ())
    other_attacks = [label for label in labels if study.get_value("attack", label) != "standard"]
    if len(other_attacks) == len(labels):
        return study
    if taken_label := next((name for name in STANDARD_ATTACKS if study.get_value("attack", name) != name), ""):
        raise ConfigError(f"an attack is labelled {taken_label!r}, like one of 'standard'. Give it another label.")
    over = dict(study.over)
    attacks = [*STANDARD_ATTACKS, *other_attacks]
    if "byzantine" not in over:
        attacks.insert(0, "none")
    elif not any(study.get_value("byzantine", label) in ("0", "0%", "none") for label in over["byzantine"]):
        over["byzantine"] = ["0", *over["byzantine"]]
    return study._replace(over=over | {"attack": [*dict.fromkeys(attacks)]}, has_suite=True)
