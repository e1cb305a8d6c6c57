"""Unrelated layers get a common start in their first average, and related ones keep their results."""

import numpy as np
import pytest

import dmtl
from dmtl.peer._training import new_layers

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")


def make_model(seed):
    torch.manual_seed(seed)
    return torch.nn.Sequential(torch.nn.Linear(20, 20), torch.nn.Tanh(), torch.nn.Linear(20, 20))


def flatten(model):
    return np.concatenate([layer.weight.detach().flatten() for layer in model[::2]])


def average_once(seeds, start="common", overlaps=False, **options):
    def train():
        with dmtl.join(start=start) as peer:
            model = make_model(seeds[peer.rank])
            if overlaps:
                peer.begin(model)
            return flatten(peer.finish(model) if overlaps else peer.average(model))

    return np.array(dmtl.spawn(train, ranks=len(seeds), **{"topology": "complete"} | options))


@pytest.mark.parametrize("overlaps", [False, True])
def test_unrelated_ranks_take_the_weights_of_one_unless_they_are_to_keep_their_own(overlaps):
    np.testing.assert_allclose(
        average_once(range(7), overlaps=overlaps, topology="ring"), [flatten(make_model(0))] * 7, atol=1e-6
    )
    mean = np.mean([flatten(make_model(seed)) for seed in range(3)], axis=0)
    np.testing.assert_allclose(average_once(range(3), "own", overlaps), [mean] * 3, atol=1e-6)


def test_a_single_odd_rank_takes_the_weights_of_the_others():
    np.testing.assert_allclose(average_once([9, 1, 1, 1]), [flatten(make_model(1))] * 4, atol=1e-6)


def test_a_layer_that_is_added_later_gets_a_common_start_and_the_others_are_averaged():
    def train():
        with dmtl.join(topology="complete") as peer:
            model = peer.average(make_model(0))
            model[0].weight.data += peer.rank
            model[2] = make_model(1 + peer.rank)[2]
            return flatten(peer.average(model))

    expected = np.append(flatten(make_model(0))[:400] + 1, flatten(make_model(1))[400:])
    np.testing.assert_allclose(dmtl.spawn(train, ranks=3), [expected] * 3, atol=1e-6)


@pytest.mark.parametrize("screen", ["average", "median"])
@pytest.mark.parametrize("is_linear", [False, True], ids=["seeded", "linear from zero"])
def test_ranks_that_began_alike_keep_their_bits_although_they_learn_other_classes(is_linear, screen):
    def train(start):
        with dmtl.join(topology="complete", screen=screen, start=start) as peer:
            model = make_model(0)[: 1 if is_linear else 3]
            if is_linear:
                torch.nn.init.zeros_(model[0].weight)
            torch.manual_seed(peer.rank)
            rows, labels = torch.randn(40, 20), 4 * peer.rank + torch.arange(40) % 4
            for _ in range(30):
                model.zero_grad()
                torch.nn.functional.cross_entropy(model(rows), labels).backward()
                torch.optim.SGD(model.parameters(), 0.5).step()
            return flatten(peer.average(model))

    np.testing.assert_array_equal(dmtl.spawn(lambda: train("common"), 4), dmtl.spawn(lambda: train("own"), 4))


def average_head_on_common_body(widths, **options):
    """Return the weight matrices of each rank before and after an average. The body has three."""

    def train():
        with dmtl.join(topology="complete") as peer:
            torch.manual_seed(0)
            model = torch.nn.Sequential(*(torch.nn.Linear(20, 20) for _ in range(3)))
            model[0].weight.data += 0.01 * peer.rank
            torch.manual_seed(1 + peer.rank)
            model.extend(torch.nn.Linear(20, width) for width in widths)
            before = [layer.weight.detach().numpy().copy() for layer in model]
            return before, [layer.weight.detach().numpy() for layer in peer.average(model)]

    return zip(*dmtl.spawn(train, ranks=5, **options), strict=True)


@pytest.mark.parametrize("screen", ["average", "median"])
@pytest.mark.parametrize("outputs", [1, 10])
def test_a_new_head_keeps_the_size_of_a_draw_and_its_common_body_is_averaged(outputs, screen):
    before, after = average_head_on_common_body([20, outputs], screen=screen)
    np.testing.assert_allclose(after[4][0], before[2][0], atol=1e-6)
    assert np.linalg.norm(after[4][3]) == pytest.approx(np.linalg.norm(before[0][3]), rel=0.06)


def test_a_head_of_one_layer_is_averaged():
    before, after = average_head_on_common_body([10])
    np.testing.assert_allclose(after[4][3], np.mean([layers[3] for layers in before], axis=0), atol=1e-6)


def test_behind_a_screen_the_common_start_is_that_of_no_rank():
    results = average_once(range(5), screen="median")
    draws = [flatten(make_model(seed)) for seed in range(5)]
    assert np.linalg.norm(results[0]) == pytest.approx(np.linalg.norm(draws[0]), rel=0.05)
    assert np.abs(np.corrcoef(results[0], draws)[0, 1:]).max() < 0.15


def test_behind_a_screen_one_related_neighbour_keeps_the_weights_against_a_false_majority():
    options = {"seeds": [0, 0, 1, 2, 3], "screen": "auto"}
    own_draw = flatten(make_model(0))
    assert np.corrcoef(average_once(**options)[0], own_draw)[0, 1] > 0.7


def test_a_neighbour_that_returns_a_sample_does_not_count_as_related(monkeypatch):
    swap_rows = new_layers.swap_rows

    def swap_with_echo(wire, ranks, row):
        rows = swap_rows(wire, ranks, row)
        return rows | {4: row} if 4 in rows and row.dtype == float else rows

    expected = average_once(range(5), screen="median")
    monkeypatch.setattr(new_layers, "swap_rows", swap_with_echo)
    np.testing.assert_array_equal(average_once(range(5), screen="median"), expected)


def test_a_state_dict_with_a_counter_is_refused_by_its_name():
    with dmtl.join() as peer, pytest.raises(dmtl.ConfigError, match="'num_batches_tracked' holds"):
        peer.average(torch.nn.BatchNorm1d(2).state_dict())
