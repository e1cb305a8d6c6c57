"""The seed reaches the user's attacks and screens, and their errors show the user's lines."""

import random
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.attacks import Sleeper
from dmtl.core._user_seeds import call_seeded
from dmtl.results.scores.reader import read_run
from dmtl.runtime.observers import issue_warnings
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

CODE = """import numpy as np
import dmtl
from dataclasses import dataclass
def pick(rows):
    return np.take(rows, 99, axis=0)
def broken(rows):
    return pick(rows)
def aim(rows, victim):
    return np.random.normal(victim)
def jitter(rows, rng):
    return rng.normal(np.random.normal(rows.mean(axis=0), 0.1), 0.1)
@dataclass(frozen=True)
class Broken(dmtl.Screen):
    def __call__(self, rows, weights, memory, task, view):
        return pick(rows)
"""


@pytest.fixture
def _own_code(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("drawn.py").write_text(CODE)


def draw():
    return np.random.normal() + random.random()  # noqa: NPY002


def noise(rows):
    return rows.mean(axis=0) + draw()


@dataclass(frozen=True)
class Noise(dmtl.Attack):
    def __call__(self, outbox, inbox, memory, task, view):
        return outbox + draw(), memory


@dataclass(frozen=True)
class Shake(dmtl.PreScreen):
    def __call__(self, rows, weights, task, view):
        return rows + draw()


def simulate(**settings):
    tasks = [(np.eye(2), np.ones(2))] * 4
    return dmtl.simulate("complete", tasks, "diffusion", **{"byzantine": [0], "rounds": 3} | settings).models


@pytest.mark.parametrize(
    "settings",
    [
        {"attack": noise},
        {"attack": Noise()},
        {"attack": Sleeper(t0=1, inner=noise)},
        {"attack": lambda rows, rng: rng.normal(rows[0])},
        {"screen": noise},
        {"screen": Shake()},
        {"screen": lambda rows, rng=None: rng.normal(rows[0])},
    ],
)
def test_the_seed_decides_the_draws_and_the_own_streams_go_on(settings):
    def draw_around(run):
        np.random.seed(5)  # noqa: NPY002
        random.seed(5)
        return draw(), run(), draw(), draw()  # After one draw, numpy has cached a normal deviate.

    first, models, *later = draw_around(partial(simulate, **settings))
    assert (first, 0, *later) == draw_around(int)
    assert (models == simulate(**settings)).all()
    assert (models != simulate(**settings, seed=1)).any()


def test_each_rank_round_and_target_has_its_own_draws():
    draws = []
    simulate(byzantine=[0, 1], attack=lambda rows, victim: draws.append(draw()) or victim, rounds=2)
    assert len({*draws}) == 2 * 2 * 2


def test_pytorch_is_seeded_and_restored():
    torch = pytest.importorskip("torch")
    view = dmtl.plan(dmtl.Config(), ranks=3).node(0).view
    first = call_seeded(lambda: torch.rand(1), view, "attack")
    torch.rand(1)
    state = torch.get_rng_state()
    assert call_seeded(lambda: torch.rand(1), view, "attack") == first
    assert call_seeded(lambda: torch.rand(1), view._replace(round=1), "attack") != first
    assert torch.equal(state, torch.get_rng_state())


@pytest.mark.parametrize("kind", ["attack", "screen"])
@pytest.mark.parametrize(
    "function",
    [
        lambda rows, rng=None: rows[0] + (rng or np.random).rand(),
        lambda rows, rng=None: rows[0] + 0 * np.random.RandomState(rng).rand() + np.random.rand(),  # noqa: NPY002
    ],
)
def test_an_optional_rng_that_takes_no_generator_keeps_its_default(kind, function):
    expected = simulate(**{kind: lambda rows: rows[0] + np.random.rand()})  # noqa: NPY002
    np.testing.assert_array_equal(simulate(**{kind: function}), expected)


def test_an_attack_may_pass_its_optional_rng_to_scikit_learn():
    check_random_state = pytest.importorskip("sklearn.utils").check_random_state
    expected = simulate(attack=lambda rows: check_random_state(None).normal(rows[0]))
    models = simulate(attack=lambda rows, rng=None: check_random_state(rng).normal(rows[0]))
    np.testing.assert_array_equal(models, expected)


def test_an_error_with_the_generator_is_not_replaced_by_one_with_the_default():
    with pytest.raises(dmtl.ConfigError, match="Generator' object has no attribute 'gauss'"):
        simulate(screen=lambda rows, rng=None: rng.gauss(rows[0]))


def test_a_value_of_rng_is_kept():
    values = set()

    def attack(rows, rng=3):
        values.add(rng)
        return rows[0]

    simulate(attack=attack)
    simulate(attack=partial(attack, rng=4))
    simulate(attack=lambda rows, rng=np.random: attack(rows, rng))
    assert values == {3, 4, np.random}


@pytest.mark.usefixtures("_own_code")
def test_one_process_mpi_ranks_and_a_resumed_run_draw_the_same(shared_job, tmp_path):
    code = tmp_path / "drawn.py"
    options = f"run --ranks 4 --byzantine 1 --attack {code}:aim --screen {code}:jitter --checkpoint-every 2 --rounds"
    command(*options.split(), "4", "--out", "one")
    shared_job(2, *options.split(), "4", "--out", str(tmp_path / "mpi"))
    command(*options.split(), "2", "--out", "resumed")
    command("run", "--resume", "resumed", "--rounds", "4", "--trust-code")
    models = {b"".join(rank.model.tobytes() for rank in read_run(name).ranks) for name in ("one", "mpi", "resumed")}
    assert len(models) == 1


@pytest.mark.usefixtures("_own_code")
@pytest.mark.parametrize("kind", ["attack", "screen"])
def test_an_error_shows_only_the_lines_of_the_user(kind):
    with pytest.raises(dmtl.ConfigError, match=r'drawn.py", line 7, in broken\n.*\n.*drawn.py", line 5') as caught:
        simulate(**{kind: "drawn.py:broken"})
    assert str(caught.value).count("File") == 2


@pytest.mark.usefixtures("_own_code")
def test_a_study_shows_the_line_of_a_class():
    options = "study --ranks 3 --rounds 2 --seeds 1 --jobs 1 --over screen=drawn.py:Broken,average"
    assert 'drawn.py", line 5, in pick' in command(*options.split()).stderr


@pytest.mark.usefixtures("_own_code")
@pytest.mark.parametrize(
    ("name", "kinds"), [("aim", ["attack"]), ("jitter", ["attack", "screen"]), ("Broken", ["screen"])]
)
def test_show_finds_the_kind(name, kinds):
    titles = [line for line in command("show", f"drawn.py:{name}").stdout.splitlines() if line.startswith("drawn.py")]
    assert titles == [f"drawn.py:{name} ({kind})" for kind in kinds]


def test_a_warning_from_a_hook_of_pytorch_points_to_the_line_of_the_user():
    scope = {"__name__": "torch.optim.optimizer", "issue_warnings": issue_warnings}
    with pytest.warns(UserWarning, match="unseeded") as caught:
        exec("issue_warnings(['unseeded'])", scope)
    assert caught[0].filename == __file__


def test_a_loop_keeps_its_global_streams():
    def train():
        random.seed(5)
        with dmtl.join() as peer:
            peer.average(np.ones(2))
        return random.getstate(), call_seeded(random.getstate, view, "screen")

    view = dmtl.plan(dmtl.Config(), ranks=3).node(0).view
    states = []
    results = dmtl.spawn(train, ranks=3, screen=lambda rows: states.append(random.getstate()) or rows[0])
    assert states == [own_state for own_state, _ in results]
    assert all(own_state != later_state for own_state, later_state in results)


class RunningMean:
    """It counts its calls in its state, and draws in a way that a Generator lacks from its third call on."""

    def __init__(self):
        self.count = 0
        self.offset = 0

    def __call__(self, rows, rng=None):
        self.count += 1
        self.offset += self.count > 2 and 1 + (rng or np.random.RandomState(0)).randint(9)
        return rows.mean(axis=0) / self.count + self.offset


class RunningMeanWithoutArgument(RunningMean):
    def __call__(self, rows):
        return super().__call__(rows)


@pytest.mark.parametrize("kind", ["attack", "screen"])
def test_the_state_of_an_object_that_takes_no_generator_advances_once(kind):
    models, expected = (simulate(rounds=5, **{kind: item}) for item in (RunningMean(), RunningMeanWithoutArgument()))
    np.testing.assert_array_equal(models, expected)


@pytest.mark.parametrize(("name", "failed_calls"), [("random", 0), ("rand", 1)])
def test_a_function_fails_with_a_generator_at_most_once(name, failed_calls):
    calls = []
    simulate(attack=lambda rows, victim, rng=None: calls.append(rng) or victim + getattr(rng or np.random, name)())
    assert len(calls) == 3 * 3 + failed_calls


def test_an_object_is_no_longer_copied_once_it_has_drawn_from_its_generator():
    copies = []

    class Jitter:
        def __call__(self, rows, rng=None):
            return rng.normal(rows[0])

        def __deepcopy__(self, memo):
            copies.append(self)
            return Jitter()

    counts = [simulate(screen=Jitter(), rounds=rounds).size and len(copies) for rounds in (2, 6)]
    assert counts[1] == 2 * counts[0]


def test_an_object_with_an_unused_generator_may_acquire_what_cannot_be_copied():
    class Median:
        def __call__(self, rows, rng=None):
            self.columns = (column for column in rows.T)
            return np.array([*map(np.median, self.columns)])

    np.testing.assert_array_equal(simulate(screen=Median()), simulate(screen=lambda rows: np.median(rows, axis=0)))


def test_a_function_that_imports_pytorch_has_it_seeded_in_its_first_call(monkeypatch):
    pytest.importorskip("torch")

    def attack(rows):
        import torch

        return rows[0] + torch.rand(1).item()

    imported_names = []
    monkeypatch.setattr("dmtl.settings.function_component.import_module", imported_names.append)
    assert (simulate(attack=attack) != simulate(attack=attack, seed=1)).any()
    assert {*imported_names} == {"torch"}
