"""Arrays without a kind, and gradients without a name, become the mean over all sites where the links allow it."""

import json

import numpy as np
import pytest

import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

VALUES = np.random.default_rng(0).normal(size=(12, 3))
ROWS = 10.0 ** np.arange(12)


def average_once(values=VALUES, weights=(None,) * 12):
    with dmtl.join() as peer:
        return peer.average(values[peer.rank].copy(), weights[peer.rank])


@pytest.mark.parametrize("ranks", [2, 5, 12])
def test_without_a_named_graph_all_ranks_get_the_same_weighted_mean(ranks):
    results = dmtl.spawn(lambda: average_once(weights=ROWS), ranks=ranks)
    np.testing.assert_allclose(results[0], np.average(VALUES[:ranks], 0, ROWS[:ranks]), rtol=1e-13)
    np.testing.assert_array_equal(results, [results[0]] * ranks)


def test_an_array_of_several_chunks_gets_its_mean():
    values = np.random.default_rng(0).normal(size=(3, 2**19 + 3)).astype(np.float32)
    np.testing.assert_allclose(dmtl.spawn(lambda: average_once(values), ranks=3)[2], values.mean(0), atol=1e-6)


def test_a_named_graph_takes_one_step_of_gossip_and_a_named_screen_is_not_bypassed():
    np.testing.assert_allclose(dmtl.spawn(average_once, ranks=12, topology="ring")[1], VALUES[:3].mean(0))
    np.testing.assert_allclose(dmtl.spawn(average_once, ranks=5, screen="median")[1], np.median(VALUES[:5], 0))


def test_a_site_that_has_finished_adds_no_old_value():
    def train():
        with dmtl.join() as peer:
            return [peer.average(VALUES[peer.rank].copy()).copy() for _ in range(1 + peer.rank % 2)][-1]

    np.testing.assert_allclose(dmtl.spawn(train, ranks=12)[1::2], [VALUES[1::2].mean(0)] * 6)


def test_an_array_that_is_not_finite_is_an_error():
    with pytest.raises(dmtl.DivergedError, match="rank 1 diverged"):
        dmtl.spawn(lambda: average_once(np.array([[1.0], [np.nan], [1.0]])), ranks=3)


def fit_two_models(wrap=lambda name, gradient: gradient):
    first, second = np.zeros((2, 3))
    with dmtl.join() as peer:
        for _ in range(40):
            peer.average(wrap("first", gradient := first - VALUES[peer.rank]), kind="gradient")
            first -= 0.5 * gradient
            peer.average(wrap("second", gradient := second + VALUES[peer.rank]), kind="gradient")
            second -= 0.5 * gradient
    return first, -second


@pytest.mark.parametrize("topology", ["ring", "complete"])
def test_two_gradients_of_one_shape_are_both_learnt_on_plain_links(topology):
    models = dmtl.spawn(fit_two_models, ranks=6, topology=topology)
    np.testing.assert_allclose(models, [[VALUES[:6].mean(0)] * 2] * 6, atol=1e-9)


@pytest.mark.parametrize("options", [{"screen": "median"}, {"link": "drop=0.2"}], ids=str)
def test_elsewhere_they_need_names(options):
    with pytest.raises(dmtl.ConfigError, match="gradient without a name"):
        dmtl.spawn(fit_two_models, ranks=6, topology="ring", **options)
    models = dmtl.spawn(lambda: fit_two_models(lambda name, array: {name: array}), ranks=6, topology="ring", **options)
    assert np.abs(models).max() < np.abs(VALUES).max()


DEATH = """
import os, sys, numpy as np, dmtl
with dmtl.join(out=sys.argv[1], on_failure="continue", topology="ring") as peer:
    means = []
    for step in range(3):
        if (peer.rank, step) == (0, 2):
            os.kill(os.getpid(), 9)
        means.append(peer.average(float(peer.rank), kind="metric"))
sys.stdout.write(f"{means}\\n")
"""


@pytest.mark.mpi
def test_the_survivors_of_the_root_get_their_own_exact_mean(mpirun, ulfm, tmp_path):
    lines = mpirun(5, "-c", DEATH, str(tmp_path), launcher=ulfm).stdout.splitlines()
    assert [json.loads(line) for line in lines if line.startswith("[2")] == [[2.0, 2.0, 2.5]] * 4


def test_spawn_says_which_settings_belong_to_join():
    with pytest.raises(dmtl.ConfigError, match=r"method belongs to dmtl\.join"):
        dmtl.spawn(average_once, method="auto")


def approach_targets(targets, kind=None, **options):
    def train():
        model = np.zeros(1)
        with dmtl.join(topology="complete", screen="auto") as peer:
            for _ in range(40):
                model -= 0.5 * (model - targets[peer.rank])
                peer.average(model, kind=kind)
        return model.item()

    return np.array(dmtl.spawn(train, ranks=len(targets), **options))


@pytest.mark.parametrize("unit", [1e-3, 1, 1e3, 1e9])
def test_a_site_that_starts_at_its_optimum_follows_the_others_behind_the_automatic_screen(unit):
    assert approach_targets(unit * np.arange(3)) / unit == pytest.approx([1, 1, 1], abs=0.25)


@pytest.mark.parametrize(("byzantine", "link"), [([2, 3, 4], None), ([3], "drop=0.7")], ids=str)
def test_false_norms_do_not_set_the_scale_that_such_a_site_borrows(byzantine, link):
    options = {"byzantine": byzantine, "attack": "constant:value=1e9", "link": link}
    assert abs(approach_targets([0, 1000, 1000, 1000, 1000], "model", **options)[0]) < 3000


def test_a_silent_neighbour_does_not_leave_such_a_site_behind():
    assert approach_targets([0, 1000, 1000, 1000], byzantine=[3], attack="silent")[0] > 400


@pytest.mark.parametrize("call", ["average", "begin"])
def test_behind_a_screen_the_first_gradient_without_a_name_is_refused(call):
    def train():
        with dmtl.join(screen="median") as peer:
            getattr(peer, call)([np.ones(3)], kind="gradient")

    with pytest.raises(dmtl.ConfigError, match="Give each model a key"):
        dmtl.spawn(train, ranks=3)


ASYNCHRONOUS_START = """
import sys, time, torch, dmtl
with dmtl.join(topology="complete", transport="async") as peer:
    torch.manual_seed(peer.rank * int(sys.argv[1]))
    model = torch.nn.Linear(64, 32)
    for step in range(10):
        peer.average(model)
        time.sleep(0.05)
"""


@pytest.mark.mpi
@pytest.mark.parametrize("are_unrelated", [True, False])
def test_asynchronous_ranks_cannot_align_their_weights_and_warn_of_unrelated_ones(mpirun, are_unrelated):
    pytest.importorskip("torch")
    done = mpirun(2, "-c", ASYNCHRONOUS_START, str(int(are_unrelated)))
    assert ("start from different weights" in done.stderr) == are_unrelated
