"""With ``test_set="common"`` every rank is scored on the test rows of all ranks, and trains as before."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.results.scores.defence_table import Influence
from dmtl.results.verdict.harm import assess_harm
from dmtl.settings.config import hash_config
from tests.support import commands

SKEWED = {"data": "digits", "partition": "shards", "ranks": 5, "rounds": 20}


@pytest.mark.parametrize("settings", [SKEWED, {"data": "synthetic:rows=20", "ranks": 12, "held_out": 0.2}])
def test_the_common_test_set_is_the_union_of_all_test_rows(settings):
    own, common = (dmtl.plan(dmtl.Config(**settings, test_set=name)) for name in ("own", "common"))
    ranks = range(own.topology.size)
    union = np.vstack([np.column_stack([data.test_x, data.test_y]) for data in map(own.dataset, ranks)])
    for rank in ranks:
        data = common.dataset(rank)
        assert sorted(np.column_stack([data.test_x, data.test_y]).tolist()) == sorted(union.tolist())
        assert np.array_equal(data.x, own.dataset(rank).x)
    tests = [node.task.parts.test for node in common.nodes(ranks)]
    assert len(tests[0].y) == len(union)
    assert all(part is tests[0] for part in tests)


def test_a_rank_with_its_own_scale_applies_it_to_the_common_test_set():
    settings = {"data": "synthetic:rows=20", "ranks": 3, "test_set": "common"}
    plan = dmtl.plan(dmtl.Config(**settings, standardise="own"))
    unscaled = dmtl.plan(dmtl.Config(**settings, standardise="none")).dataset(0).test_x
    for rank, node in enumerate(plan.nodes(range(3))):
        (mean, deviation), _ = plan.scaling(rank)
        np.testing.assert_allclose(node.task.parts.test.x[:, :-1], (unscaled - mean) / deviation)


def test_a_run_names_the_common_test_set_on_which_learning_alone_fails(tmp_path):
    options = [f"--{key}={value}" for key, value in SKEWED.items()]
    done = commands.dmtl("run", *options, "--algorithm=local", "--test-set=common", f"--out={tmp_path / 'run'}")
    printed = " ".join((done.stdout + done.stderr).split())
    assert float(printed.partition("5 ranks on the common test set, each alone: ")[2].split()[0]) > 0.5


@pytest.mark.parametrize(("test_set", "sentence"), [("own", "each rank's own."), ("common", "the common test set.")])
def test_the_tables_of_runs_and_studies_name_their_test_set(tmp_path, test_set, sentence):
    options = ["--data=synthetic:rows=20", "--ranks=3", "--rounds=2", f"--test-set={test_set}"]
    commands.dmtl("run", *options, f"--out={tmp_path / 'run'}")
    commands.dmtl("study", *options, "--over=topology=ring,star", "--seeds=1", "--jobs=1", f"--out={tmp_path / 'all'}")
    run, study = (" ".join(commands.dmtl("report", str(tmp_path / name)).stdout.split()) for name in ("run", "all"))
    assert sentence in run
    assert sentence in (tmp_path / "all" / "table-notes.txt").read_text()
    assert (sentence in study) == (test_set == "common")
    csv = commands.dmtl("report", str(tmp_path / "all"), "--format", "csv").stdout
    assert (sentence in csv) == (test_set == "common")


def test_the_test_set_is_part_of_the_identity():
    assert hash_config(dmtl.Config()) != hash_config(dmtl.Config(test_set="common"))
    with pytest.raises(ConfigError, match="no test rows"):
        dmtl.Config(test_set="common", test=0)


@pytest.mark.parametrize(("shares_rows", "level"), [(False, "harmful"), (True, "uncertain")])
def test_the_same_test_rows_on_many_ranks_count_once_as_evidence_of_harm(shares_rows, level):
    influence = Influence(0.1, "test_loss", 0.36, 0.3, 0.15, 100, (0.13, 0.1), shares_rows)
    assert assess_harm(dict.fromkeys(range(30), influence)).level == level
