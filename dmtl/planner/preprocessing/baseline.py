"""The scale on which the baseline of learning alone is fitted."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.data._gaps import Population
from dmtl.data.scale import Scale, Statistics
from dmtl.planner.common.caches import cache_on_instance
from dmtl.planner.preprocessing.scaling import ScaledRows

_BASELINE_TOPIC = "features of all training rows"


@dataclass(frozen=True)
class BaselineRows(ScaledRows):
    """The data of the baseline of learning alone, for a ``run`` that preprocesses its own rows differently.

    In ``local:best=true`` every rank fits all its training rows, on the common scale of all training rows. The run that
    is compared with it may have another ``--standardise``, hold rows out for its screen, or have attackers that shift
    its scale. None of this affects the baseline's rows. Their targets keep the units of the run, on which the
    predictions do not depend.

    The statistics for the baseline's scale cause no extra collective call. They are sent with one that the run makes
    anyway, and if none follows, a process that has all rows computes them itself. A run without a common scale sends
    them only if all processes could read all rows.
    """

    run: ScaledRows = field(kw_only=True)

    def agree_on_preprocessing(self) -> None:
        """Queue the feature statistics of this process, to be sent with the next collective call."""
        if self.shift:  # A shift needs complete rows, so all processes must first agree on the imputed values.
            self._agree_on_population()
        is_secret = self.local_rows_only and not (self.own and self.own.has_whole_table)
        if self.own and (self.run.config.standardise == "common" or not is_secret):
            self.own.send_ahead(_BASELINE_TOPIC, self._encode_features)

    @property
    def has_scale(self) -> bool:
        """Whether the statistics of all ranks have arrived, or can be computed here."""
        return self._has_received_statistics or not self.local_rows_only

    @property
    def _has_received_statistics(self) -> bool:
        return bool(self.own and self.own.has_answers(_BASELINE_TOPIC))

    @cache_on_instance
    def _gather_feature_statistics(self) -> list[Statistics]:
        if self.own and self._has_received_statistics:
            payloads = self.own.ask(_BASELINE_TOPIC, self._encode_features, bytes)
        else:
            payloads = [*map(self._encode_features, range(len(self.rows)))]
        return [self._decode_features(rank, payload) for rank, payload in enumerate(payloads)]

    def _is_gathered_by_run(self, rank: int) -> bool:
        """Return whether the run itself gathers the true statistics of all training rows of a rank."""
        config = self.run.config
        return config.standardise == "common" and not (config.held_out or self.run._has_false_scales(rank))

    def _encode_features(self, rank: int) -> bytes:
        """Return a rank's feature statistics as bytes, or empty bytes if the run gathers the same ones anyway."""
        return b"" if self._is_gathered_by_run(rank) else np.array(self._describe_features(rank), np.float64).tobytes()

    def _decode_features(self, rank: int, payload: bytes) -> Statistics:
        """Return a rank's feature statistics from its payload, or those of the run if they are the same."""
        if self._is_gathered_by_run(rank):
            return self.run._gather_feature_statistics()[rank]
        if len(payload) != 2 * self.pool.x.shape[1] * np.dtype(np.float64).itemsize:
            raise ConfigError(f"rank {rank} has other features than this one. Give all ranks the same columns.")
        # Sums of unaligned numbers can round differently, so the received numbers are copied.
        return Statistics(*np.frombuffer(payload, np.float64).reshape(2, -1).copy())

    def _describe_features(self, rank: int) -> Statistics:
        """Return the means and variances of a rank's training features. Under strict scales, gaps do not enter them."""
        if not self._has_gaps_to_ignore(rank):
            return self._measure_features(rank) if self.shift else self._get_unscaled_statistics(rank)
        observed_values = self._describe_observed(rank)
        statistics = (
            self._measure_features(rank) if self.shift else Statistics(observed_values.mean, observed_values.variance)
        )
        return Statistics(*np.where(observed_values.count > 0, statistics, np.nan))

    @cached_property
    def _measure_features(self) -> Callable[[int], Statistics]:
        return self._make_feature_measure()

    @cached_property
    def parts(self) -> Callable[[int], NDArray[np.int64]]:
        """A function from a rank to the part (training half or test) of each of its rows."""
        return super().parts if self.run.config.held_out else self.run.parts

    def _agree_on_population(self) -> Population | None:
        return self.run._agree_on_population()

    def _agree_on_target_scale(self) -> Scale | None:
        return self.run._agree_on_target_scale()
