"""The rounds of a site with wide sparse rows see only the means of several people."""

import numpy as np
import pandas as pd
import pytest
from scipy import sparse
from scipy.optimize import linprog

import dmtl
from dmtl.algorithms.wrappers._personalised.averaged_rows import combine_with_local_model
from dmtl.core.node import Node
from dmtl.disclosure.sparse_rows import average_sparse_rows, stratify_numbers
from dmtl.planner.building.rank_tasks import RankTasks
from dmtl.planner.checked_run import get_tasks
from dmtl.planner.common.saved_models import read_models
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def draw_texts(count, words=120, seed=0):
    return 1.0 * (np.random.default_rng(seed).random((count, words)) < 0.3)


def write_sites(folder, sites, min_count=3):
    """Write the sites' rows and targets. The last word is in no text, and only gives all files one width."""
    folder.mkdir(exist_ok=True)
    for site, (x, y) in enumerate(sites):
        rows = [" ".join(f"{word}:{row[word]}" for word in np.flatnonzero(row)) for row in x]
        lines = [f"{target} {row} {x.shape[1]}:0" for target, row in zip(y, rows, strict=True)]
        (folder / f"{site}.svm").write_text("\n".join(lines))
    return {"data": f"{folder},min_count={min_count}", "test": 0.0, "standardise": "none"}


def draw_sites(count, words=120):
    texts = [draw_texts(count, words, seed) for seed in range(3)]
    noise = np.random.default_rng(3).normal(size=count)
    return [(x, x[:, :10].sum(axis=1) + noise) for x in texts]


def average(x, groups=None):
    means, cells = average_sparse_rows(sparse.csr_array(x), np.zeros(len(x), np.int64), groups, 3)
    return means.toarray(), cells


@pytest.fixture
def all_messages(monkeypatch):
    """The first vector of each message, by rank."""
    monkeypatch.setenv("DMTL_BATCHING", "off")
    sent = [[], [], []]
    send = Node.send

    def record(node, *arguments):
        outbox, state = send(node, *arguments)
        sent[node.view.rank].append(np.array(outbox.common[0]))
        return outbox, state

    monkeypatch.setattr(Node, "send", record)
    return sent


@pytest.mark.parametrize("min_count", [1, 3])
def test_a_neighbour_finds_no_text_in_the_span_of_the_gradients(min_count, tmp_path, all_messages):
    sites = draw_sites(9)
    settings = write_sites(tmp_path, sites, min_count)
    dmtl.simulate("complete", **settings, algorithm="diffusion", loss="least-squares:l2=0", rounds=40)
    texts = sites[0][0]
    is_common = texts.sum(axis=0) >= 3
    models = np.array(all_messages)[..., :120][..., is_common]
    _, sizes, axes = np.linalg.svd(models[0, 1:] - models[:, :-1].mean(axis=0), full_matrices=False)
    span = axes[sizes > 1e-11 * sizes[0]].T
    found = set()
    for word in span[:20]:  # The shortest vector of the span that has this word, and no negative entry.
        result = linprog(span.sum(axis=0), -span, np.full(len(span), 1e-6), [word], [1], bounds=(None, None))
        if result.success:
            found |= {*np.flatnonzero(((span @ result.x > 1e-3) == texts[:, is_common]).all(axis=1))}
    assert len(found) >= 5 if min_count == 1 else not found


@pytest.mark.parametrize("min_count", [1, 3])
def test_the_first_message_does_not_show_the_text_with_an_extreme_target(min_count, tmp_path, all_messages):
    sites = draw_sites(30, words=410)
    texts, y = sites[0]
    y[0] = 300
    dmtl.simulate("complete", **write_sites(tmp_path, sites, min_count), rounds=1, baseline=False)
    correlation = np.corrcoef(all_messages[0][0][:410], texts[0])[0, 1]
    assert (correlation > 0.7) == (min_count == 1)


def test_an_extreme_count_is_capped_at_what_three_people_reach():
    x = np.ones((6, 4))
    x[0, 0] = 300
    x[[2, 3], 1] = 50
    assert np.array_equal(average(x)[0], np.ones((2, 4)))


def test_a_long_text_has_at_most_half_of_the_words_of_its_cell():
    x = np.zeros((41, 100))
    x[0] = 1
    x[np.arange(1, 41).repeat(5), np.arange(200) % 100] = 1
    means, cells = average(x)
    assert means[cells[0]].sum() * 3 == pytest.approx(10 + 5 + 5)


def test_rows_of_length_one_leave_no_factor_by_which_a_mean_could_be_taken_apart():
    x = draw_texts(60)
    means, cells = average(x / np.linalg.norm(x, axis=1, keepdims=True))
    counts = np.array([x[cells == cell].sum(axis=0) for cell in range(len(means))])
    steps = np.where(counts > 0, means, np.nan) / np.maximum(counts, 1)
    assert np.nanmax(steps, axis=0) == pytest.approx(np.nanmin(steps, axis=0))


@pytest.mark.parametrize("seed", range(10))
def test_each_cell_has_one_class_and_three_people_or_no_words(seed):
    rng = np.random.default_rng(seed)
    groups = rng.integers(rng.integers(3, 20), size=40)
    classes = rng.choice(3, 40, p=[0.6, 0.35, 0.05])
    x = sparse.csr_array(draw_texts(40, seed=seed) * rng.normal(size=(40, 120)))
    means, cells = average_sparse_rows(x, classes, groups, 3)
    assert means.nnz <= x.nnz
    for cell, mean in enumerate(means.toarray()):
        assert len({*classes[cells == cell]}) == 1
        assert len({*groups[cells == cell]}) >= 3 or not mean.any()
    assert all(len({*groups[x[:, [word]].nonzero()[0]]}) >= 3 for word in {*means.indices})


def test_numbers_get_fewer_strata_if_one_person_has_the_largest():
    y = np.arange(24.0)
    assert np.array_equal(stratify_numbers(y, None, 3), y // 6)
    assert np.array_equal(stratify_numbers(y, np.minimum(np.arange(24), 18), 3), y // 8)


def test_cells_count_the_people_that_have_a_weight_and_keep_the_total_of_counts(tmp_path):
    for site in range(2):
        rows = np.arange(300)
        table = pd.DataFrame({"level": [f"z{site}-{row}" for row in rows], "group": rows // 10, "y": rows % 4})
        table = pd.concat([table.assign(group=table.group + 30 * copy, w=1 * (copy < 3)) for copy in range(4)])
        table.assign(group=table.group + 1000 * site).to_csv(tmp_path / f"{site}.csv", index=False)
    data = f"{tmp_path},target=y,categories=onehot,row_weights=w,min_count=3"
    cells = dmtl.plan(dmtl.Config(data=data, test=0.0, task="poisson", algorithm="diffusion")).dataset(0)
    assert sparse.issparse(cells.x)
    assert cells.exposure.train.tolist() == [30] * 30
    assert cells.y.sum() == 3 * (rows % 4).sum()


@pytest.mark.parametrize(("length", "is_related"), [(1, True), (1e6, True), (1, False)])
def test_a_site_leaves_its_own_model_only_if_the_first_messages_predict_its_rows(length, is_related, tmp_path):
    plan = dmtl.plan(dmtl.Config(**write_sites(tmp_path, draw_sites(60)), algorithm="gossip"))
    plan.node(0)
    task = get_tasks(plan).build_true_task(0)
    truth = 1.0 * (np.arange(task.dim) < 10)
    others = np.random.default_rng(0).normal(size=(3, task.dim))
    others[0] *= length
    if is_related:
        others[1:] = truth
    local_model = np.zeros(task.dim)
    local_model[-1] = task.parts.train.y.mean()
    share = combine_with_local_model(truth, task, local_model, others)[0]
    full_share = combine_with_local_model(truth, task, local_model, truth[None])[0]
    assert share > 0.9 * full_share if is_related else share < 0.3 * full_share


def test_no_message_depends_on_the_last_step(tmp_path, all_messages, monkeypatch):
    settings = write_sites(tmp_path / "sites", draw_sites(30)) | {"algorithm": "gossip", "baseline": False}

    def run_and_extend(folder):
        for sent in all_messages:
            sent.clear()
        result = dmtl.simulate("complete", **settings, rounds=2, out=folder)
        assert command("run", f"--resume={folder}", "--rounds=4").code == 0
        return result.models, np.array(all_messages)

    models, messages = run_and_extend(tmp_path / "first")
    monkeypatch.setattr(RankTasks, "build_true_task", lambda *_, **__: None)
    plain_models, plain_messages = run_and_extend(tmp_path / "second")
    assert messages.shape[1] >= 4
    assert np.array_equal(messages, plain_messages)
    assert not np.allclose(models, plain_models)


def test_a_resumed_run_remembers_the_first_messages(tmp_path):
    settings = write_sites(tmp_path / "sites", draw_sites(30)) | {"algorithm": "adaptive-gossip", "baseline": False}
    dmtl.simulate("complete", **settings, rounds=2, out=tmp_path / "resumed")
    assert command("run", f"--resume={tmp_path / 'resumed'}", "--rounds=5").code == 0
    undisturbed = dmtl.simulate("complete", **settings, rounds=5)
    assert np.array_equal(read_models(tmp_path / "resumed")["0"].models[0], undisturbed.models[0])


def divide_by_scales(x):
    """Return sparse rows without the scales of their columns, which differ between runs."""
    return x.toarray() / np.maximum(x.toarray().max(axis=0), 1e-9)


@pytest.mark.parametrize("target", ["numbers", "classes"])
@pytest.mark.parametrize("size", [12, 240], ids=["wide", "large"])
def test_all_runs_of_a_fit_see_the_same_means(size, target, tmp_path, monkeypatch):
    monkeypatch.setattr("dmtl.data.sparse._MAX_CHEAP_ENTRIES", 200 * 13)
    sites = [draw_sites(count, words=12)[site] for site, count in enumerate([size, 90])]
    if target == "classes":
        sites = [(x, 1 * (y > 3)) for x, y in sites]
    write_sites(tmp_path, sites)
    results = []

    def record(*arguments):
        results.append(average_sparse_rows(*arguments))
        return results[-1]

    monkeypatch.setattr("dmtl.disclosure.sparse_rows.average_sparse_rows", record)
    model = dmtl.fit(tmp_path, target="y", min_count=3, algorithm="adaptive-gossip", rounds=2, progress=False)
    assert model.summary().validation.rows == 90
    assert len(results) >= 3
    first_means, first_cells = results[0]
    for means, cells in results:
        assert np.array_equal(cells, first_cells)
        assert divide_by_scales(means) == pytest.approx(divide_by_scales(first_means))


def test_a_fit_says_why_large_sparse_tables_have_no_cross_validated_error(tmp_path, monkeypatch):
    monkeypatch.setattr("dmtl.data.sparse._MAX_CHEAP_ENTRIES", 100)
    write_sites(tmp_path, draw_sites(90, words=12))
    model = dmtl.fit(tmp_path, target="y", min_count=3, algorithm="adaptive-gossip", rounds=2, progress=False)
    (note,) = [note for note in model.summary().notes if "cross-validated" in note]
    assert "Large sparse tables" in note


def write_related_sites(folder, loss, rows=150, words=60, min_count=3):
    rng = np.random.default_rng(1)
    slopes = rng.normal(size=words)
    sites = []
    for _ in range(4):
        x = 1.0 * (rng.random((rows, words)) < 0.12)
        scores = x @ (slopes + 0.2 * rng.normal(size=words))
        noisy_scores = scores + rng.normal(size=rows)
        counts = rng.poisson(np.exp(scores / 4))
        sites.append((x, {"least-squares": noisy_scores, "poisson": counts, "logistic": 1 * (noisy_scores > 0)}[loss]))
    data = write_sites(folder, sites, min_count)["data"] + ",target_kind=numbers" * (loss != "logistic")
    return {"data": data, "loss": loss}


@pytest.mark.parametrize("loss", ["least-squares", "poisson"])
@pytest.mark.parametrize("algorithm", ["diffusion", "laplacian:strength=1"])
def test_any_method_of_averaged_targets_is_no_worse_than_learning_alone(loss, algorithm, tmp_path):
    settings = write_related_sites(tmp_path, loss)
    table = dmtl.simulate("complete", **settings, algorithm=algorithm, rounds=150).summary()
    assert table["test_deviance" if loss == "poisson" else "test_rmse"].mean() <= 1.01 * table.alone.mean()


def is_last_step_named(warnings):
    return any("no part of the method" in str(warning) for warning in warnings)


@pytest.mark.parametrize(("algorithm", "is_added"), [("adaptive-gossip", False), ("joint-sparse", True)])
def test_a_run_and_a_fit_warn_of_a_last_step_that_their_method_lacks(algorithm, is_added, tmp_path, recwarn):
    settings = write_related_sites(tmp_path, "least-squares", words=90) | {"algorithm": algorithm, "rounds": 5}
    assert is_last_step_named(dmtl.simulate("complete", **settings).warnings) == is_added
    recwarn.clear()
    dmtl.fit(tmp_path, target="y", min_count=3, algorithm=algorithm)
    assert is_last_step_named(warning.message for warning in recwarn) == is_added


def test_a_study_warns_of_a_last_step_in_the_runs_whose_method_lacks_it(tmp_path):
    data = write_related_sites(tmp_path / "sites", "least-squares")["data"]
    options = ["--rounds", "5", "--seeds", "1", "--over", "algorithm=adaptive-gossip,diffusion"]
    result = command("study", "--data", data, *options, "--out", str(tmp_path / "study"))
    assert "in 1 run: sites may average their sparse rows" in " ".join((result.stdout + result.stderr).split())


def test_the_last_step_does_not_pass_for_a_disagreement_of_diffusion(tmp_path):
    data = write_related_sites(tmp_path / "sites", "least-squares")["data"]
    result = dmtl.simulate("complete", data=data, algorithm="diffusion", rounds=50)
    assert not np.allclose(result.models[0], result.models[1], atol=0.1)
    assert "models differ" not in repr(result)
    run = command("run", f"--data={data}", "--algorithm=diffusion", "--rounds=50", f"--out={tmp_path / 'run'}")
    assert "results are in" in run.stderr
    assert "models differ" not in run.stderr


@pytest.mark.parametrize(
    ("loss", "changes"), [("logistic", {}), ("poisson", {"min_count": 1}), ("least-squares", {"rows": 60, "words": 18})]
)
def test_a_method_keeps_its_model_unless_targets_are_averaged(loss, changes, tmp_path, monkeypatch):
    settings = write_related_sites(tmp_path, loss, **changes) | {"algorithm": "diffusion", "rounds": 5}
    result = dmtl.simulate("complete", **settings)
    models = result.models
    assert not is_last_step_named(result.warnings)
    monkeypatch.setattr(RankTasks, "build_true_task", lambda *_, **__: None)
    assert np.array_equal(models, dmtl.simulate("complete", **settings).models)
