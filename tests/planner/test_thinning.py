"""A stream takes only as many rows of each stated group as are nearly independent."""

import numpy as np
import pandas as pd
import pytest

from dmtl.planner.common.saved_models import read_models
from dmtl.planner.plan import plan
from dmtl.planner.preprocessing.datasets import Datasets
from dmtl.results.scores.hindsight import compute_hindsight_losses
from dmtl.results.scores.reader import read_run
from dmtl.settings.config import parse_config
from tests.api.test_repeated_visits import PATIENTS, draw_visits, simulate
from tests.support.commands import dmtl as command

SITES = 3


def interleave(table):
    """Return all first visits, then all second visits, and so on."""
    return table.iloc[np.argsort(table.groupby("patient").cumcount().to_numpy(), kind="stable")]


def measure(table, path, grouping):
    """Return the mean squared error, or the log loss, of a stream's final models on the test patients."""
    history = simulate(table, path, grouping, stream=1, baseline=False).history
    return np.mean(history["test_loss"][-1] if table.y.dtype.kind == "i" else np.square(history["test_rmse"][-1]))


def make_plan(table, path, grouping="group", **options):
    table.to_csv(path, index=False)
    return plan(parse_config({"data": f"{path},target=y,task=site,{grouping}=patient", "stream": 1, **options}))


def write_sites(folder):
    """Write a file with interleaved visits for each site, and return the data with a minimum count."""
    folder.mkdir()
    for site, rows in interleave(draw_visits(4, sites=SITES)).groupby("site"):
        rows.drop(columns="site").to_csv(folder / f"{site}.csv", index=False)
    return f"{folder}/{{rank}}.csv,target=y,group=patient,min_count=3"


def write_options(folder):
    return ["run", "-q", f"--data={write_sites(folder / 'sites')}", "--stream=1"]


def assert_equal_models(*folders):
    for site in range(SITES):
        assert np.array_equal(*(read_models(folder)[str(site)].models for folder in folders))


@pytest.mark.parametrize("has_classes", [False, True])
@pytest.mark.parametrize("is_interleaved", [False, True])
def test_a_stream_of_all_visits_predicts_about_as_well_as_one_of_the_first(tmp_path, is_interleaved, has_classes):
    table, path = draw_visits(7, has_classes, sites=SITES), tmp_path / "visits.csv"
    first_error = measure(table.drop_duplicates("patient"), path, "drop")
    assert measure(interleave(table) if is_interleaved else table, path, "group") <= 1.05 * first_error


@pytest.mark.parametrize("has_classes", [False, True])
def test_independent_rows_are_all_streamed(tmp_path, has_classes):
    table, path = draw_visits(8, has_classes, correlation=0.0, sites=SITES), tmp_path / "visits.csv"
    grouped, plain = (make_plan(table, path, grouping) for grouping in ("group", "drop"))
    for site in range(SITES):
        assert np.array_equal(grouped.dataset(site).y, plain.dataset(site).y)


def test_the_online_error_is_that_of_new_patients(tmp_path):
    summary = simulate(draw_visits(0, sites=2), tmp_path / "visits.csv", "group", stream=1).summary()
    assert summary.online_error.mean() > 0.7 * np.square(summary.test_rmse).mean()


def test_batches_of_ranks_are_thinned_too(tmp_path):
    table = draw_visits(1, sites=8)
    table.loc[table.site == 0, "y"] = draw_visits(1, correlation=0.0, sites=1).y.to_numpy()
    result = simulate(table, tmp_path / "visits.csv", "group", stream=1, rounds=20)
    assert [*result.history["online_rows"][-1]] == [20] + 7 * [PATIENTS]


def test_the_rows_cover_all_visits_if_these_differ(tmp_path):
    table = draw_visits(2, sites=2)
    visits = table.groupby("patient").cumcount()
    data = make_plan(table.assign(visit=visits), tmp_path / "visits.csv", standardise="none").dataset(0)
    assert len(data.y) == PATIENTS
    assert len(np.unique(data.x[:, -1])) >= 8


def test_a_few_large_groups_keep_enough_rows_for_the_slopes_within_them(tmp_path):
    rng, patient = np.random.default_rng(0), np.arange(1600) // 200
    table = pd.DataFrame(rng.normal(size=(1600, 8))).add_prefix("x").assign(patient=patient, site=patient // 4)
    table["y"] = table.x0 + (-1) ** patient + rng.normal(size=1600)
    assert 60 <= len(make_plan(table, tmp_path / "visits.csv", test=0).dataset(0).y) < 200


def test_blocks_hold_only_streamed_rows_of_enough_patients(tmp_path):
    method = plan(parse_config({"data": write_sites(tmp_path / "sites"), "stream": 1}), SITES).node(0).algorithm
    assert [*method.blocks.ends] == [9]
    assert len({*method.groups}) == 9


@pytest.mark.parametrize(
    ("options", "note"),
    [
        ({}, "'0' streams 15 of its 150 training rows, at most 1 of each group"),
        ({"task": "mlp:hidden=4"}, "'0' streams all rows of its groups. Its online error includes groups that it has"),
    ],
)
def test_a_site_is_told_which_rows_it_streams(tmp_path, options, note):
    run = make_plan(draw_visits(3, sites=2), tmp_path / "visits.csv", **options)
    run.node(0)
    assert any(line.startswith(note) for line in run.private_notes([0]))


def test_a_resumed_stream_has_equal_bits(tmp_path):
    options = write_options(tmp_path)
    assert command(*options, f"--ranks={SITES}", "--rounds=20", f"--out={tmp_path / 'whole'}").code == 0
    assert command(*options, f"--ranks={SITES}", "--rounds=11", f"--out={tmp_path / 'resumed'}").code == 0
    assert command("run", f"--resume={tmp_path / 'resumed'}", "--rounds=20").code == 0
    assert_equal_models(tmp_path / "whole", tmp_path / "resumed")


def test_mpi_ranks_have_the_bits_of_one_process(shared_job, tmp_path):
    options = [*write_options(tmp_path), "--rounds=20"]
    shared_job(SITES, *options, f"--out={tmp_path / 'mpi'}")
    assert command(*options, f"--ranks={SITES}", f"--out={tmp_path / 'one'}").code == 0
    assert_equal_models(tmp_path / "mpi", tmp_path / "one")


def test_the_regret_of_an_earlier_format_rests_on_all_rows_that_it_streamed(tmp_path, monkeypatch):
    draw_visits(4, sites=SITES).to_csv(tmp_path / "visits.csv", index=False)
    data = f"--data={tmp_path}/visits.csv,target=y,task=site,group=patient"
    with monkeypatch.context() as earlier:
        earlier.setattr(Datasets, "thins_groups", False)
        earlier.setattr("dmtl.results.recorder.FORMAT", 21)
        assert command("run", "-q", data, "--stream=1", "--rounds=12", f"--out={tmp_path}/run").code == 0
        stored = compute_hindsight_losses(read_run(tmp_path / "run"), {0: 12, 1: 12})
    assert not stored.unknown
    assert compute_hindsight_losses(read_run(tmp_path / "run"), {0: 12, 1: 12}) == stored
