"""Rows do not follow from what the rounds and passes of a run reveal together."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.algorithms.common.slopes import compute_null_gradient
from dmtl.core.channel import Channel
from dmtl.core.node import Node
from dmtl.disclosure.blending import blend_exposed_rows
from dmtl.disclosure.private_rows import SummedRows
from dmtl.planner.building.rank_tasks import RankTasks
from dmtl.planner.common.saved_models import read_models
from dmtl.planner.methods.alone import score_baseline
from dmtl.results.earlier.states import list_upgrades
from dmtl.results.storage.checkpoints import flatten_to_arrays, make_checkpoint
from dmtl.stats.mixed.likelihoods import expand_loss
from tests.support import commands
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def draw_site(rows, seed=0, features=3):
    table = pd.DataFrame(np.random.default_rng(seed).normal(size=(rows, features + 1))).add_prefix("x")
    return table.rename(columns={"x0": "y"})


def plan_sites(tables, folder, min_count, **settings):
    for site, table in enumerate(tables):
        table.to_csv(folder / f"{site}.csv", index=False)
    data = f"{folder},target=y,categories=onehot,min_count={min_count}"
    return dmtl.plan(dmtl.Config(data=data, test=0.0, topology="complete", **settings))


@pytest.mark.parametrize("algorithm", ["empirical-bayes", "auto:summaries=false", "laplacian", "diffusion"])
@pytest.mark.parametrize(("rows", "features"), [(40, 3), (8, 3), (12, 20)])
def test_the_sums_behind_the_models_do_not_show_the_row_of_a_rare_column(algorithm, rows, features, tmp_path):
    tables = [draw_site(rows, seed, features).assign(rare=1 * (np.arange(rows) < 1 + 3 * seed)) for seed in range(3)]
    for min_count in (1, 3):
        plan = plan_sites(tables, tmp_path, min_count, algorithm=algorithm)
        scale, _ = plan.scaling(0)
        x = plan.node(0).task._get_observations().x[:, :-1] * scale.deviation + scale.mean
        table = tables[0].drop(columns="y").to_numpy()
        assert np.allclose((x[:, -1] @ x / (x[:, -1] @ x[:, -1]))[:-1], table[0, :-1]) == (min_count == 1)
        assert x.mean(axis=0) == pytest.approx(table.mean(axis=0))
    assert "features averaged" in " ".join(plan.private_notes([0]))


def test_a_gradient_and_the_means_do_not_show_the_only_death(tmp_path):
    tables = [draw_site(40, seed).assign(y=1 * (np.arange(40) < 1 + 9 * seed)) for seed in range(3)]
    for min_count in (1, 3):
        plan = plan_sites(tables, tmp_path, min_count, algorithm="diffusion")
        scale, _ = plan.scaling(0)
        task = plan.node(0).task
        table = tables[0].drop(columns="y").to_numpy()
        mean = (table.mean(axis=0) - scale.mean) / scale.deviation
        for guess in (20 * mean - 40 * task.grad(np.zeros(4))[:3], mean - 40 * compute_null_gradient(task)):
            assert np.allclose(guess * scale.deviation + scale.mean, table[0], atol=0.05) == (min_count == 1)


def test_only_the_marked_row_and_two_others_are_blended():
    rng = np.random.default_rng(0)
    x, y = rng.normal(size=(30, 3)), rng.normal(size=(30, 1))
    assert np.array_equal(blend_exposed_rows(x, y, 3, rng).x, x)
    levels = np.eye(3)[np.append(2, np.arange(29) % 2)][:, :2]  # The level of row 0 has no feature.
    x = np.hstack((x, levels))
    blended = blend_exposed_rows(x, y, 3, rng).x
    changed = np.flatnonzero((blended != x).any(axis=1))
    assert (changed[0], len(changed)) == (0, 3)
    assert np.allclose(blended[changed], x[changed].mean(axis=0))


@pytest.mark.parametrize("algorithm", ["empirical-bayes", "auto:summaries=false", "laplacian", "diffusion"])
def test_a_site_of_two_rows_sends_no_models(algorithm, tmp_path):
    tables = [draw_site(rows, rows) for rows in (2, 30, 31)]
    with pytest.raises(dmtl.CompatibilityError, match="which its models would show"):
        plan_sites(tables, tmp_path, 3, algorithm=algorithm).node(0)
    assert plan_sites(tables, tmp_path, 3, algorithm="auto").node(0).algorithm.session.withholding == {0}


@pytest.mark.parametrize("loss", ["logistic", "poisson"])
def test_sums_of_classes_and_counts_are_not_exact(loss, tmp_path):
    tables = [draw_site(60, seed).assign(y=np.arange(60) % 2) for seed in range(3)]
    algorithm = "mixed-model:validation_folds=2,random=1,robust=false"
    for min_count in (1, 3):
        session = plan_sites(tables, tmp_path, min_count, task=loss, algorithm=algorithm).node(0).algorithm.session
        task = session.own_tasks[0]
        exact = expand_loss(task.rows, task.ridge.model).curvature
        error = np.linalg.norm(task.first_summary.curvature - exact) / np.linalg.norm(exact)
        assert error == 0 if min_count == 1 else 1e-3 < error < 0.05
        assert (session.subsets[-1].pooled is None) == (min_count > 1)


def test_the_only_patient_with_one_row_is_in_no_nested_summary():
    rng = np.random.default_rng(0)
    groups = np.append(np.arange(60) // 2, 30)
    x, y = rng.normal(size=(61, 2)), rng.normal(size=(61, 1))
    rows = SummedRows(x, y, groups, 3, np.ones(61, np.bool_), None).leave_out_exposed(x, y, 9, rng.permutation(61))
    assert 1 not in np.bincount(groups[rows.is_shared])
    assert rows.is_shared.sum() >= 45


@pytest.mark.parametrize(
    "settings", [{"algorithm": "laplacian:strength=1"}, {"algorithm": "hedged-stream", "stream": 4}]
)
def test_learning_alone_is_scored_without_blending(settings, tmp_path):
    for site in range(3):
        table = draw_site(40, site).assign(odd=1 * (np.arange(40) % 8 == 0), rare=1 * (np.arange(40) < 2 + 9 * site))
        table.assign(y=table.y + 5 * table.x1).to_csv(tmp_path / f"{site}.csv", index=False)
    data = f"{tmp_path},target=y,min_count=3"
    plan = dmtl.plan(dmtl.Config(data=data, topology="complete", rounds=8, **settings))
    scores = score_baseline(plan, [plan.node(rank) for rank in range(3)])
    assert "features averaged" in " ".join(plan.private_notes([0]))
    errors = dmtl.simulate("complete", data=data, rounds=8, **settings | {"algorithm": "local:best=true"}).summary()
    assert [scores[rank]["test_rmse"] for rank in range(3)] == pytest.approx([*errors.test_rmse])


def test_blended_rows_keep_a_linear_relation(tmp_path):
    tables = [draw_site(40, seed).assign(rare=1 * (np.arange(40) < 1 + 9 * seed)) for seed in range(3)]
    tables = [table.assign(y=5 * table.x1 - table.x2 + table.rare) for table in tables]
    plan = plan_sites(tables, tmp_path, 3, algorithm="empirical-bayes")
    rows = plan.node(0).task._get_observations()
    assert "features averaged" in " ".join(plan.private_notes([0]))
    assert rows.x @ np.linalg.lstsq(rows.x, rows.y)[0] == pytest.approx(rows.y)


def test_blending_leaves_a_constant_column_constant():
    rng = np.random.default_rng(0)
    x = np.column_stack((rng.normal(size=30), np.arange(30) < 1, np.full(30, 0.1)))
    assert (blend_exposed_rows(x, rng.normal(size=(30, 1)), 3, rng).x[:, 2] == 0.1).all()


def write_sites_with_rare_levels(folder, are_related=True):
    rng = np.random.default_rng(0)
    effects = rng.normal(size=30)
    for site in range(4):
        levels = rng.zipf(1.3, 500) % 30
        table = draw_site(500, site).assign(level=[f"z{level}" for level in levels])
        effects = effects if are_related else rng.normal(size=30)
        table.assign(y=table.y / 2 + table.x1 + 2 * effects[levels]).to_csv(folder / f"{site}.csv", index=False)
    return {"data": f"{folder},target=y,categories=onehot,min_count=3", "test": 0.8}


@pytest.mark.parametrize("algorithm", ["empirical-bayes", "auto", "gossip", "laplacian:strength=auto"])
@pytest.mark.parametrize(("are_related", "max_ratio"), [(True, 0.9), (False, 1.05)])
def test_rare_levels_do_not_turn_cooperation_into_a_loss(algorithm, are_related, max_ratio, tmp_path):
    settings = write_sites_with_rare_levels(tmp_path, are_related)
    together, alone = (
        dmtl.simulate(**settings, algorithm=name).summary().test_rmse.mean() for name in (algorithm, "local:best=true")
    )
    assert together < max_ratio * alone


def test_a_level_that_no_site_reports_is_scaled_like_the_other_rare_ones(tmp_path):
    scale, _ = dmtl.plan(dmtl.Config(**write_sites_with_rare_levels(tmp_path))).scaling(0)
    assert scale.deviation[3:].max() < 0.5


@pytest.mark.parametrize("algorithm", ["empirical-bayes", "auto:summaries=false", "gossip"])
def test_no_message_depends_on_the_last_step_on_the_true_rows(algorithm, tmp_path, monkeypatch):
    settings = write_sites_with_rare_levels(tmp_path)
    send, encode = Node.send, Channel.encode

    def run_extend_and_start_again(folder):
        messages = []

        def record(node, *arguments):
            outbox, state = send(node, *arguments)
            messages.append(np.array(outbox.common).tobytes())
            return outbox, state

        def record_encoded(channel, block):  # The simulator encodes the messages of all ranks in one call.
            messages.extend(message.tobytes() for message in block)
            return encode(channel, block)

        monkeypatch.setattr(Node, "send", record)
        monkeypatch.setattr(Channel, "encode", record_encoded)
        first = dmtl.simulate(**settings, algorithm=algorithm, rounds=60, out=folder)
        assert command("run", f"--resume={folder}", "--rounds=65").code == 0
        dmtl.simulate(**settings, algorithm="diffusion", rounds=2, start_from=str(folder))
        return first.models, messages

    models, messages = run_extend_and_start_again(tmp_path / "runs" / "refitted")
    # The step stays in place, on other rows.
    monkeypatch.setattr(RankTasks, "build_true_task", lambda tasks, rank, **_: tasks.get(rank))
    blended_models, blended_messages = run_extend_and_start_again(tmp_path / "runs" / "blended")
    assert not np.allclose(models, blended_models)
    assert len(messages) >= 4 * 67
    assert messages == blended_messages


def test_a_state_without_the_last_step_is_read_into_its_wrapper(tmp_path):
    node = dmtl.plan(dmtl.Config(**write_sites_with_rare_levels(tmp_path), algorithm="empirical-bayes")).node(0)
    state = node.start()
    stored = flatten_to_arrays(make_checkpoint(state._replace(model=state.model.inner._replace(round=7))))
    *_, upgraded = list_upgrades(
        stored | {"format": np.array(20)}, lambda _: flatten_to_arrays(make_checkpoint(state)), node
    )
    assert (upgraded["model.inner.round"], upgraded["model.is_finished"]) == (7, False)


@pytest.mark.parametrize(
    ("algorithm", "loss"),
    [("local", "least-squares"), ("mixed-model", "least-squares"), ("local:step_size=0.1", "hinge")],
)
def test_a_later_run_does_not_start_from_the_model_of_a_rare_row(algorithm, loss, tmp_path):
    def find_starts(rare_row, min_count):
        """Two rows that are blended together swap their rare values, so only the true rows differ."""
        folder = tmp_path / f"{rare_row}-{min_count}"
        folder.mkdir()
        for site in range(3):
            table = draw_site(60, site)
            table = table.assign(y=1 * (table.y > 0)) if loss == "hinge" else table
            table.loc[:1, "y"] = [0, 1]
            rows = np.arange(60)
            first, second = (rows >= 30, rows % 2) if site else (rows == rare_row, rows == 1 - rare_row)
            table.assign(first=1 * first, second=1 * second).to_csv(folder / f"{site}.csv", index=False)
        settings = {"data": f"{folder},target=y,min_count={min_count}", "test": 0.0}
        out = tmp_path / "runs" / folder.name
        dmtl.simulate(**settings, loss=loss, algorithm=algorithm, out=out)
        later = dmtl.plan(dmtl.Config(**settings, task=loss, algorithm="diffusion:step_size=0.1", start_from=str(out)))
        assert later.node(1).first == pytest.approx(read_models(out)["1"].models[0])
        return later.node(0).first

    assert find_starts(0, 3) == pytest.approx(find_starts(1, 3), abs=1e-6)
    assert find_starts(0, 1) != pytest.approx(find_starts(1, 1), abs=1e-3)


@pytest.mark.parametrize(("columns", "features"), [(100, None), (0, "auto")])
def test_blended_rows_do_not_pass_for_a_lack_of_noise_in_a_wide_model(columns, features, tmp_path):
    rng = np.random.default_rng(0)
    effects = rng.normal(size=15)
    for site in range(6):
        levels = rng.zipf(1.4, 120) % 15
        table = draw_site(120, site, 3 + columns).assign(level=[f"z{level}" for level in levels])
        table.assign(y=table.y / 2 + table.x1 + 2 * effects[levels]).to_csv(tmp_path / f"{site}.csv", index=False)
    summary = dmtl.simulate(data=f"{tmp_path},target=y,categories=onehot,min_count=3", features=features).summary()
    assert summary.test_rmse.mean() < summary.alone.mean()


@pytest.mark.parametrize("is_added", [False, True])
def test_a_later_run_does_not_start_from_the_model_of_a_tiny_or_an_added_site(is_added, tmp_path):
    def find_start(target):
        folder = tmp_path / str(target)
        (sites := folder / "sites").mkdir(parents=True)
        data, out, table = f"{sites},min_count=3", folder / "model", draw_site(60)
        table.loc[0, "y"] = target
        for site in range(1, 6):
            draw_site(60, site).eval(f"y = y + {site} + {site} * x1").to_csv(sites / f"{site}.csv", index=False)
        table[:1].to_csv((folder if is_added else sites) / "0.csv", index=False)
        dmtl.fit(data, "y", folds=0, progress=False, out=out)
        if is_added:
            assert commands.dmtl("fit", f"{folder}/0.csv", "--from", str(out), "--out", f"{folder}/added").code == 0
            out = folder / "added"
        table.to_csv(sites / "0.csv", index=False)
        config = dmtl.Config(data=f"{data},target=y", test=0.0, algorithm="diffusion", start_from=str(out))
        return read_models(out)["0"].models[0], dmtl.plan(config).node(0).first

    (model, start), (other_model, other_start) = find_start(0.0), find_start(5.0)
    assert model != pytest.approx(other_model, abs=0.01)
    assert start == pytest.approx(other_start)
