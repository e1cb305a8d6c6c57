"""The models of sparse rows do not show which rare words stand in one text."""

import numpy as np
import pytest

import dmtl
from dmtl.planner.common.saved_models import read_models
from tests.disclosure.test_streams import messages  # noqa: F401

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

COMMON_WORDS = 20
TEXTS = 40


def write_texts(folder, min_count):
    """Each text has some common words, of which the first five tell its class, and three words of its own."""
    rng = np.random.default_rng(0)
    folder.mkdir()
    for site in range(3):
        lines = []
        for text in range(TEXTS):
            chances = np.where(np.arange(COMMON_WORDS) < 5, 0.15 + 0.6 * (text % 2), 0.3)
            words = [*np.flatnonzero(rng.random(COMMON_WORDS) < chances), *COMMON_WORDS + 3 * text + np.arange(3)]
            lines.append(f"{text % 2} " + " ".join(f"{word}:1" for word in words))
        (folder / f"{site}.svm").write_text("\n".join(lines))
    return {"data": f"{folder},min_count={min_count}", "test": 0.0, "standardise": "none"}


def count_rebuilt_texts(model):
    """Return the number of texts whose own words have a common coefficient, with a sign that gives the class."""
    words = model[COMMON_WORDS : COMMON_WORDS + 3 * TEXTS].reshape(TEXTS, 3)
    is_linked = np.ptp(words, axis=1) < 1e-6 * np.abs(words).max(axis=1)
    return np.count_nonzero(is_linked & ((words[:, 0] > 0) == np.arange(TEXTS) % 2))


@pytest.mark.parametrize("min_count", [1, 3])
def test_no_message_links_the_words_and_the_class_of_a_text(min_count, tmp_path, messages):  # noqa: F811
    settings = write_texts(tmp_path / "sites", min_count)
    result = dmtl.simulate("complete", **settings, algorithm="gossip", rounds=10)
    rebuilt_count = max(map(count_rebuilt_texts, messages))
    assert rebuilt_count > 0.9 * TEXTS if min_count == 1 else rebuilt_count == 0
    assert (result.models[0][:5] > 0).all()


@pytest.mark.parametrize("algorithm", ["empirical-bayes", "empirical-bayes:sealed=true", "local"])
def test_neither_the_rounds_nor_a_later_run_see_the_rare_words(algorithm, tmp_path):
    settings = write_texts(tmp_path / "sites", 3) | {"algorithm": algorithm}
    if algorithm != "local":
        plan = dmtl.plan(dmtl.Config(**settings))
        assert not plan.node(0).task._get_observations().x[:, COMMON_WORDS:-1].any()
        assert f"leaves {3 * TEXTS} of its features" in " ".join(plan.private_notes([0]))
    dmtl.simulate(**settings, out=tmp_path / "run")
    assert count_rebuilt_texts(read_models(tmp_path / "run")["0"].sent_model) == 0


@pytest.mark.parametrize("algorithm", ["empirical-bayes", "mixed-model"])
def test_a_narrow_table_in_a_sparse_format_hides_its_extreme_rows(algorithm, tmp_path):
    for site in range(3):
        rows = np.random.default_rng(site).normal(size=(60, 4))
        rows[0, site] = 500
        lines = [f"{y} " + " ".join(f"{column}:{value}" for column, value in enumerate(x)) for y, *x in rows]
        (tmp_path / f"{site}.svm").write_text("\n".join(lines))
    settings = {"data": f"{tmp_path},min_count=3", "test": 0.0, "algorithm": algorithm}
    plan = dmtl.plan(dmtl.Config(**settings))
    for rank in range(3):
        node = plan.node(rank)
        if algorithm == "mixed-model":
            sent = node.algorithm.session.compute_first_summaries(rank)[0].curvature
            if rank:
                extreme_value = plan.dataset(rank).x[0, rank - 1]
                assert sent[rank - 1, rank - 1] < 0.4 * extreme_value**2
            assert "extreme target is blurred at 1 of 3" in " ".join(plan.notes)
            continue
        rows = node.task._get_observations()
        squares = np.square(rows.x[:, rank - 1] if rank else rows.y)
        assert squares.max() < 0.6 * squares.sum()
    assert np.isfinite(dmtl.simulate(**settings).models).all()
