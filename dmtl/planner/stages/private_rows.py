"""Refuse the preprocessing that would void differential privacy, before a real site sends anything about its rows."""

from __future__ import annotations

import numpy as np

from dmtl.core.errors import CompatibilityError
from dmtl.data._auto_features import AutoFeatures
from dmtl.data.pool import Pool
from dmtl.data.sparse import get_stored_entries
from dmtl.settings.config import Config
from dmtl.settings.specs import make_optional


def check_private_rows(config: Config, pool: Pool) -> None:
    """Raise CompatibilityError if the preprocessing of a real site's rows would need their exact statistics."""
    if {config.standardise, config.targets} & {"common", "pooled"}:
        cause = "a common scale sends exact means and variances"
        remedy = "Scale the columns by public numbers, and leave out --standardise and --targets."
    elif isinstance(make_optional("features", config.features), AutoFeatures):
        cause, remedy = "--features auto sends quantiles", "Leave it out."
    elif np.isnan(get_stored_entries(pool.x)).any():
        cause, remedy = "gaps are filled from exact means", "Fill them with public numbers, or leave out their rows."
    else:
        return
    raise CompatibilityError(
        f"this run is not private despite its epsilon, because {cause}. {remedy} With --force it runs without privacy."
    )
