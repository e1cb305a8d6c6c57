"""'auto' in a loop of one's own: chunk by chunk or with whole messages, and from checkpoints of earlier releases."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.median_pull.probe import BLOCK_LENGTH, split_into_blocks
from dmtl.core.errors import ConfigError
from dmtl.peer._exchange.channels import split_into_chunks
from tests.support.commands import dmtl as command


def train(size=600, rounds=range(4), method="auto", judged=False, as_list=False, resumed=None, **settings):
    """Return the model and the state of each of three sites whose updates have a common part."""

    def site():
        with dmtl.join(topology="complete", method=method, **settings) as peer:
            w = resumed[peer.rank][0].copy() if resumed else np.zeros(size, np.float32)
            model = [w[: size // 3], w[size // 3 :]] if as_list else w
            if resumed:
                peer.load_state_dict(resumed[peer.rank][1])
            for round in rounds:
                for seed in ([round], [round, 1 + peer.rank]) if round else ():
                    w += np.random.default_rng(seed).standard_normal(size, np.float32)
                peer.average(model, judge=(lambda: np.ones(int(judged))) if judged else None)
            return w, peer.state_dict()

    return dmtl.spawn(site, ranks=3)


def have_equal_models(sites, others):
    return all(np.array_equal(site[0], other[0]) for site, other in zip(sites, others, strict=True))


@pytest.mark.parametrize("size", [600, BLOCK_LENGTH + 1000])
def test_chunks_of_a_list_and_whole_messages_of_a_flat_array_give_the_same_bits(size):
    streamed = train(size, range(3), as_list=True)
    assert have_equal_models(streamed, train(size, range(3), judged=True))  # A judge needs whole messages.
    assert not have_equal_models(streamed, train(size, range(3), method="auto:0"))


@pytest.mark.parametrize("size", [1, BLOCK_LENGTH, BLOCK_LENGTH + 1, 10**7])
def test_the_blocks_of_a_run_are_the_chunks_of_a_loop(size):
    blocks = [range(size)[block] for block in split_into_blocks(size)]
    assert [(block.start, len(block)) for block in blocks] == split_into_chunks(size)


def test_a_resumed_loop_has_the_bits_of_a_whole_one():
    assert have_equal_models(train(), train(rounds=range(2, 4), resumed=train(rounds=range(2))))


def resume_as_earlier(sites):
    """Go on from states that have no version, and check that one sentence says so."""
    for _, state in sites:
        del state["version"]
    with pytest.warns(UserWarning, match="an earlier release") as caught:
        resumed = train(rounds=range(2, 4), resumed=sites)
    assert len(caught) == 1
    return resumed


def test_a_state_in_which_auto_was_the_bounded_pull_keeps_that_method_however_often_it_is_saved():
    # Before its first exchange, the state of release 0.4.0 differed from today's only by missing keys.
    earlier = train(rounds=())
    for _, state in earlier:
        del state["bounded_pull"]
    whole = train(rounds=range(2, 4), resumed=train(rounds=range(2), resumed=earlier))
    assert have_equal_models(whole, train(method="bounded-pull"))
    assert not have_equal_models(whole, train())


@pytest.mark.parametrize("checks", ["false", "true"])
def test_a_state_without_the_checks_or_a_borrowed_part_gains_them_and_keeps_its_statistics(checks):
    # In releases 0.5.0 and 0.6.0 'auto' was 'median-pull' with these settings, and its probes lacked some arrays.
    earlier = train(rounds=range(2), method=f"median-pull:checks={checks}")
    for (_, old), (_, new) in zip(earlier, train(rounds=range(2)), strict=True):
        for (name, group), new_group in zip(old["models"].items(), new["models"].values(), strict=True):
            old["models"][name] = group | {"key": new_group["key"]}
    (group,) = resume_as_earlier(earlier)[0][1]["models"].values()
    assert group["probes"]["0.borrowed"].any()
    assert group["probes"]["0.rounds"] == 3


def test_a_state_whose_record_lacks_an_array_keeps_its_count_of_rounds():
    earlier = train(rounds=range(2))
    for _, state in earlier:
        for group in state["models"].values():
            del group["probes"]["0.borrowed"], group["record"]["mean_scores"]
    (group,) = resume_as_earlier(earlier)[0][1]["models"].values()
    assert group["probes"]["0.borrowed"].any()
    assert group["record"]["rounds"] == 3


@pytest.mark.parametrize("rows", [1, 20])
def test_a_site_stays_where_it_is_if_its_judge_says_that_a_pull_does_harm(rows):
    def site():
        with dmtl.join(topology="complete", method="auto") as peer:
            w = np.zeros(600)
            peer.average(w)
            for seed in (0, 1 + peer.rank):
                w += np.random.default_rng(seed).standard_normal(600)
            trained = w.copy()
            best = trained if peer.rank == 0 else np.random.default_rng(0).standard_normal(600)
            peer.average(w, judge=lambda: np.full(rows, np.square(w - best).sum()))
            return np.array_equal(w, trained)

    assert dmtl.spawn(site, ranks=3) == [True, False, False]


@pytest.mark.parametrize("judged", [1, 20])
def test_a_tie_means_cooperation_unless_no_majority_is_trusted(judged):
    assert have_equal_models(train(judged=judged), train())
    assert have_equal_models(train(judged=judged, method="auto:trust_majority=false"), train(method="auto:0"))


def test_trusting_no_majority_needs_a_judge():
    with pytest.raises(ConfigError, match="needs judge="):
        train(method="auto:trust_majority=false")


def test_a_site_is_not_held_back_by_much_slower_ones_which_still_cooperate():
    def site():
        with dmtl.join(topology="complete", method="auto") as peer:
            w = np.zeros(600)
            peer.average(w)
            for seed in (0, 1 + peer.rank):
                w += (0.4 if peer.rank else 1) * np.random.default_rng(seed).standard_normal(600)
            trained = w.copy()
            peer.average(w)
            return np.array_equal(w, trained)

    assert dmtl.spawn(site, ranks=3) == [True, False, False]


@pytest.mark.parametrize("with_optimizer", [False, True])
def test_a_request_to_share_running_statistics_is_refused_and_the_default_keeps_them(with_optimizer):
    torch = pytest.importorskip("torch")

    def share(**settings):
        model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.BatchNorm1d(2))
        with dmtl.join(method="auto", **settings) as peer:
            model[1].running_mean += peer.rank
            if with_optimizer:
                peer.optimizer(torch.optim.SGD(model.parameters(), 0.1), model=model)
            else:
                peer.average(model)
        return model[1].running_mean.tolist()

    assert dmtl.spawn(share, ranks=2) == [[0, 0], [1, 1]]
    with pytest.raises(ConfigError, match=r"buffers=True asks to share '1\.running_mean'"):
        dmtl.spawn(lambda: share(buffers=True), ranks=2)


@pytest.mark.parametrize("judged", [False, True])
def test_each_site_and_the_report_say_how_far_it_followed(judged, tmp_path, capsys):
    train(judged=judged, out=str(tmp_path / "run"))
    assert "rank 2 followed its neighbours, with a mean weight of 1.00" in capsys.readouterr().err
    assert "3 of 3 ranks followed" in " ".join(command("report", str(tmp_path / "run")).stdout.split())


def test_a_site_says_why_it_stayed_alone(capsys):
    train(judged=8, method="auto:trust_majority=false")
    assert "rank 0 stayed alone because held-out rows showed no gain" in capsys.readouterr().err


def test_a_resumed_site_counts_the_rounds_before_its_checkpoint():
    np.testing.assert_equal(
        train(rounds=range(2, 4), resumed=train(rounds=range(2)))[0][1]["models"], train()[0][1]["models"]
    )
