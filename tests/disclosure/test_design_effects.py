"""The design effects of a site do not show the features of its only patient with several visits."""

from dataclasses import replace

import numpy as np
import pytest

from dmtl.data.pool import Dataset
from dmtl.tasks.grouped_rows import find_discount


def discount_site(repeated_patients, classes):
    """Return the discount of a site under a minimum count. Its first patients have eight visits, and 100 have one."""
    rng = np.random.default_rng(0)
    patients = np.r_[np.arange(repeated_patients).repeat(7), np.arange(repeated_patients + 100)]
    features = rng.normal(size=(patients.max() + 1, 3))
    features[0] = 0.0, 1.0, 2.0
    x = features[patients]
    y = x.sum(axis=1) + 3 * rng.normal(size=len(features))[patients] + 0.1 * rng.normal(size=len(x))
    y = 1 * (y > np.median(y)) if classes else y
    data = Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=classes)
    return find_discount(replace(data, split_groups=patients, has_groups=True, discount_min_count=3), has_counts=False)


@pytest.mark.parametrize("classes", [0, 2])
@pytest.mark.parametrize("repeated_patients", [1, 2])
def test_all_columns_get_one_discount_if_too_few_patients_have_several_visits(repeated_patients, classes):
    discount = discount_site(repeated_patients, classes)
    assert discount.factors.max() < 1
    assert discount.ratios == pytest.approx(discount.ratios[-1])
    assert discount.stretches == pytest.approx(1)


@pytest.mark.parametrize("classes", [0, 2])
def test_columns_keep_their_own_discounts_if_enough_patients_cover_each_other(classes):
    assert np.ptp(discount_site(5, classes).ratios) > 0.05
