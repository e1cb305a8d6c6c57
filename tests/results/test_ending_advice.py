"""The last lines of a run that has lost to learning alone name a way out, even before it has converged."""

import pytest

import dmtl
from dmtl.results.verdict.ending import judge_losses
from tests.support import commands


def run(options, folder):
    done = commands.dmtl("run", "--topology", "complete", *options.split(), "--out", str(folder))
    assert done.code == 0, done.stderr
    return " ".join(done.stderr.split())


def test_a_short_run_of_gossip_is_advised_more_rounds_and_the_automatic_strength(tmp_path):
    output = run("--data produc --tasks 0-5 --algorithm laplacian:strength=1 --screen median --rounds 12", tmp_path)
    assert "Try more --rounds. Try --algorithm adaptive-gossip" in output


def test_a_network_that_loses_to_its_baseline_or_a_run_beside_it_is_advised_the_automatic_method(tmp_path):
    network = "--data digits --partition shards --loss mlp:hidden=8 --ranks 5 --rounds 30"
    assert "--algorithm auto" in run(f"{network} --algorithm diffusion:0.1", tmp_path / "own")
    assert "--algorithm auto" not in run(f"{network} --algorithm diffusion:0.1 --no-baseline", tmp_path / "first")
    run(f"{network} --algorithm local", tmp_path / "alone")
    assert "--algorithm auto" in run(f"{network} --algorithm diffusion:0.1 --no-baseline", tmp_path / "second")


@pytest.mark.parametrize("should_converge", [True, False])
@pytest.mark.parametrize("byzantine", [[], [{"count": 1}]])
def test_more_rounds_are_not_advised_if_losses_rise_under_attack(byzantine, should_converge):
    first_losses = dict.fromkeys(range(5), 9.0)
    earlier_losses = dict.fromkeys(range(5), 1.0)
    last_losses = {**dict.fromkeys(range(4), 0.9), 4: 5.0}
    config = {"rounds": 300, "byzantine": byzantine, "algorithm": {"name": "laplacian"}}
    ending = judge_losses(config, first_losses, earlier_losses, last_losses, should_converge, 200)
    text = ending.unconverged or ending.falling
    assert "rose by" in text
    assert ("--rounds" in text) == (not byzantine)


@pytest.mark.filterwarnings("ignore:beyond the guarantee")
@pytest.mark.parametrize("attack", ["drag", "silent"])
def test_falling_losses_are_no_reason_for_more_rounds_under_an_unbounded_attack(attack, tmp_path):
    options = "--loss mlp:hidden=8 --algorithm auto:step_size=0.001 --ranks 5 --rounds 12 --byzantine 1 --attack"
    texts = [run(f"{options} {attack}", tmp_path)]
    report = commands.dmtl("report", str(tmp_path))
    texts.append(" ".join((report.stdout + report.stderr).split()))
    settings = {"loss": "mlp:hidden=8", "algorithm": "auto:step_size=0.001", "ranks": 5, "rounds": 12}
    texts.append(" ".join(str(dmtl.simulate("complete", data="synthetic", byzantine={1: attack}, **settings)).split()))
    for text in texts:
        assert ("Try more" in text) == (attack == "silent")
        assert ("only while the test error falls" in text) == (attack == "drag")
