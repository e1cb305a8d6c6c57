"""The finished run that ``--start-from`` names: how it read its rows, and the models at which the tasks begin."""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property
from pathlib import Path

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Pool, get_pixel_range
from dmtl.experiment.saved_models import Model, read_models

__all__ = ["EarlierRun"]


class EarlierRun:
    """The models in a run folder. A site's folder may hold its own model alone."""

    def __init__(self, folder: str) -> None:
        """Read the models; raise ResultsError if there are none."""
        self.models = read_models(Path(folder))
        self._honest = [model for model in self.models.values() if not model.facts.byzantine] or [*self.models.values()]
        self._facts = self._honest[0].facts
        self.schema = self._facts.schema
        self.classes = self._facts.kinds
        self.seed = self._facts.seed
        self.marginals = self._honest[0].marginals
        self._folder = folder

    def find_marginals(self) -> Mat:
        """Return the marginals of the run's dictionary; raise ConfigError if it had none."""
        if self.marginals is None:
            raise ConfigError(f"--start-from {self._folder}: that run did not have --features auto. Use its features.")
        return self.marginals

    def order_features(self, pool: Pool) -> Pool:
        """Return the pool with its features in the stored order, if it has the same ones."""
        stored = self._facts.features
        if pool.features == stored or sorted(pool.features) != sorted(stored):
            return pool
        index = {name: column for column, name in enumerate(pool.features)}
        return replace(pool, x=pool.x[:, [index[name] for name in stored]], features=stored)

    def match_images(self, pool: Pool) -> Pool:
        """Return images with the stored axes; raise ConfigError if they have another size or range."""
        facts = self._facts
        if not (facts.image_shape and facts.pixel_bounds and facts.pixel_range and pool.pixel_bounds):
            return pool
        from dmtl.data._images.pixels import differ_in_scale, find_channel_move, spell_bounds, spell_shape

        if not (move := find_channel_move(pool.image_shape, facts.image_shape)):
            raise ConfigError(
                f"--start-from {self._folder}: that run had images of {spell_shape(facts.image_shape)}, and these have "
                f"{spell_shape(pool.image_shape)}. Use the same size and number of channels."
            )
        before = facts.pixel_bounds[0] / facts.pixel_range, facts.pixel_bounds[1] / facts.pixel_range
        now = pool.pixel_bounds[0] / get_pixel_range(pool), pool.pixel_bounds[1] / get_pixel_range(pool)
        if differ_in_scale(before, now):
            raise ConfigError(
                f"--start-from {self._folder}: that run read its pixels as {spell_bounds(before)}, and these are read "
                f"as {spell_bounds(now)}. Give floating-point numbers in the first range."
            )
        x = np.moveaxis(pool.x.reshape(-1, *pool.image_shape), *move).reshape(pool.x.shape)
        return replace(pool, x=x, image_shape=facts.image_shape)

    def scaled_like(self, label: str) -> Model | None:
        """Return the model whose scales a task takes; None for a new task if each had scales of its own."""
        return self.models.get(label) or self._common_scale

    def first_model(self, label: str) -> Vec:
        """Return the parameters of a task; for a new task their mean over the honest ones."""
        models = [self.models[label]] if label in self.models else self._honest
        parameters: Vec = np.mean([model.shares @ model.models for model in models], axis=0)
        return parameters

    @cached_property
    def _common_scale(self) -> Model | None:
        scales = [[*model.mean, *model.deviation, model.facts.level, model.facts.unit] for model in self._honest]
        return self._honest[0] if all(scale == scales[0] for scale in scales) else None
