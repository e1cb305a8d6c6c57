"""The table of coefficients that a stored run offers."""

import numpy as np
import pytest

import dmtl


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_the_table_has_all_classes_of_a_softmax_model_even_if_they_have_no_names(tmp_path):
    dmtl.simulate("ring", data="digits", ranks=3, algorithm="laplacian", rounds=3, baseline=False, out=tmp_path)
    trained = dmtl.load(tmp_path)
    coefficients = trained.models.iloc[0]
    rows = np.random.default_rng(0).random((20, 64))
    slopes = np.array([[coefficients[f"x{column} ({label})"] for label in range(10)] for column in range(64)])
    scores = rows @ slopes + [coefficients[f"intercept ({label})"] for label in range(10)]
    np.testing.assert_array_equal(
        scores.argmax(axis=1).astype(str), trained.predict(rows, task=trained.models.index[0])
    )
