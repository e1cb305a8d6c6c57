"""A training loop of one's own: models of any kind go in and out, and the network does what the simulator does."""

import random

import networkx as nx
import numpy as np
import pytest
from scipy.sparse import csr_array

import dmtl
from dmtl.algorithms import FedAvgGossip
from dmtl.core.errors import CompatibilityError, ConfigError, DivergedError
from dmtl.data import Dataset, Samples
from dmtl.peer._tensors.arrays import flatten_model
from dmtl.results.scores.reader import read_run
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks.least_squares import LeastSquares
from tests.support.networks import network, quadratics

RING = [(3, 1), (0, 2), (1, 3), (2, 0)]


def weights(peer):
    rng = np.random.default_rng(peer.rank)
    return {"a": rng.standard_normal(5), "b": [rng.standard_normal((2, 3)).astype(np.float32)]}


def test_an_average_is_that_of_the_neighbours_and_changes_the_model_in_place():
    def train():
        with dmtl.join(topology="ring") as peer:
            own = weights(peer)
            before = own["a"].copy(), own["b"][0].copy()
            assert peer.average(own) is own
            assert (peer.averages, set(peer.trust.values())) == (1, {1.0})
            return peer.neighbours, before, (own["a"], own["b"][0])

    by_rank = dmtl.spawn(train, ranks=4)
    for rank, (neighbours, _, after) in enumerate(by_rank):
        assert neighbours == tuple(sorted(RING[rank]))
        for part in range(2):
            mean = sum(by_rank[other][1][part] for other in (rank, *neighbours)) / 3
            np.testing.assert_allclose(after[part], mean, rtol=1e-6, atol=1e-7)


def test_alone_it_is_a_network_of_one():
    with dmtl.join() as peer:
        own = np.arange(3.0)
        assert peer.average(own) is own
        peer.begin(own)
        own += 1
        peer.finish(own)
    assert own.tolist() == [1, 2, 3]
    assert (peer.rank, peer.size, peer.neighbours, peer.averages) == (0, 1, (), 2)


def test_what_is_learnt_during_an_exchange_is_added_to_the_average():
    def train():
        with dmtl.join(topology="complete") as peer:
            own = np.full(4, float(peer.rank))
            peer.begin(own)
            own += 10 * peer.rank
            return peer.finish(own)[0]

    assert dmtl.spawn(train, ranks=3) == pytest.approx([1, 11, 21])


@pytest.mark.filterwarnings("ignore:beyond the guarantee")
def test_a_screen_keeps_byzantine_ranks_out_and_the_settings_of_spawn_override():
    def train():
        with dmtl.join(topology="complete", screen="average", byzantine="2,", attack="sign-flip") as peer:
            own = np.full(3, 1.0)
            for _ in range(20):
                peer.average(own)
            return float(abs(own - 1).max())

    assert max(dmtl.spawn(train, ranks=7)) > 0.1
    assert max(dmtl.spawn(train, ranks=7, screen="median")) < 1e-12


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.filterwarnings("ignore:beyond the guarantee")
def test_the_automatic_screen_withstands_as_many_byzantine_ranks_as_there_are(count):
    def train():
        with dmtl.join(topology="complete", screen="auto", byzantine=count, attack="sign-flip") as peer:
            own = np.full(3, 1.0)
            for _ in range(20):
                peer.average(own)
            return float(abs(own - 1).max())

    assert max(dmtl.spawn(train, ranks=7)) < 1e-12


def test_a_loop_may_join_one_network_after_the_other():
    def train():
        for topology in ("ring", "complete"):
            with dmtl.join(topology=topology) as peer:
                own = peer.average(np.array([float(peer.rank)]))
        return own[0]

    assert dmtl.spawn(train, ranks=4) == [1.5] * 4


def test_each_rank_has_its_own_global_random_numbers():
    def train():
        random.seed(1)
        np.random.default_rng()
        with dmtl.join() as peer:
            draws = []
            for _ in range(3):
                peer.average(np.zeros(2))
                draws.append(random.random())
        return draws

    before = random.getstate()
    one, *others = dmtl.spawn(train, ranks=3)
    assert others == [one, one]
    assert random.getstate() == before


def test_mistakes_are_named_with_their_rank_and_leave_no_rank_waiting():
    def faulty(kind):
        def train():
            with dmtl.join() as peer:
                if kind == "never" and peer.rank == 2:
                    return
                for number in range(3):
                    if kind == "error" and (peer.rank, number) == (1, 2):
                        raise ValueError("no more data")
                    peer.average(np.zeros(4 if kind == "shape" and peer.rank == 3 else 3))

        return train

    for kind, error, words in (
        ("never", ConfigError, "rank 2 never averages"),
        ("shape", ConfigError, r"rank 3 shares no tensor of shape \(3,\)|rank 0 shares no tensor of shape \(4,\)"),
        ("error", ValueError, "no more data"),
    ):
        with pytest.raises(error, match=words):
            dmtl.spawn(faulty(kind), ranks=4)


@pytest.mark.parametrize(
    ("model", "words"),
    [
        (np.arange(3), "a model holds int64"),
        ([], "nothing to average"),
        ({"a": "text"}, "a model holds str"),
    ],
)
def test_something_else_than_a_model_is_refused_in_one_sentence(model, words):
    with dmtl.join() as peer, pytest.raises(ConfigError, match=words):
        peer.average(model)


def test_settings_that_are_up_to_the_loop_are_refused():
    with pytest.raises(ConfigError, match="data is up to your own loop"):
        dmtl.join(data="exam")
    with pytest.raises(ConfigError, match="median"):
        dmtl.join(screen="medain").close()


def test_options_behind_a_mark_on_the_command_line_override_the_settings(monkeypatch):
    monkeypatch.setattr("sys.argv", ["train.py", "--epochs", "3", "--dmtl", "--topology", "complete"])

    def train():
        with dmtl.join(topology="ring") as peer:
            return peer.neighbours

    assert dmtl.spawn(train, ranks=5)[0] == (1, 2, 3, 4)


@pytest.mark.filterwarnings("ignore:beyond the guarantee")
def test_a_file_of_settings_counts_unless_join_says_otherwise(tmp_path):
    (tmp_path / "own.toml").write_text('topology = "complete"\nscreen = "median"\n')

    def train(**settings):
        def loop():
            with dmtl.join(config=str(tmp_path / "own.toml"), byzantine=1, attack="sign-flip", **settings) as peer:
                own = np.ones(2)
                peer.average(own)
                return len(peer.neighbours), float(own[0])

        return loop

    assert dmtl.spawn(train(), ranks=6) == [(5, 1.0)] * 6
    assert {count for count, _ in dmtl.spawn(train(topology="ring", screen="average"), ranks=6)} == {2}


def test_a_module_keeps_private_layers_and_its_running_statistics_if_asked():
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")

    def train(**settings):
        def loop():
            torch.manual_seed(0)
            model = torch.nn.Sequential(torch.nn.Linear(2, 3), torch.nn.BatchNorm1d(3), torch.nn.Linear(3, 1))
            with dmtl.join(topology="complete", **settings) as peer:
                with torch.no_grad():
                    for tensor in (*model.parameters(), model[1].running_mean):
                        tensor.fill_(float(peer.rank))
                peer.average(model)
                return [
                    float(part.detach().flatten()[0])
                    for part in (model[0].weight, model[2].bias, model[1].running_mean)
                ]

        return loop

    np.testing.assert_allclose(dmtl.spawn(train(), ranks=3), np.ones((3, 3)), rtol=1e-6)
    kept = dmtl.spawn(train(private="2", buffers=False), ranks=3)
    np.testing.assert_allclose(kept, [[1, rank, rank] for rank in range(3)], rtol=1e-6)
    with pytest.raises(ConfigError, match=r"private='head' is no layer.*It has: 0, 1, 2"):
        dmtl.spawn(train(private="head"), ranks=2)


def test_arrays_that_cannot_be_changed_are_returned_anew():
    frozen = np.arange(3.0)
    frozen.flags.writeable = False
    made = flatten_model([frozen, frozen])
    made.write(made.to_vector() + 1)
    one, two = made.get_updated_source()
    assert (one.tolist(), two.tolist(), frozen.tolist()) == ([1, 2, 3], [1, 2, 3], [0, 1, 2])


def regression(rank, rows=60):
    rng = np.random.default_rng(rank)
    x = rng.standard_normal((rows, 3)).astype(np.float32)
    return x, x @ np.float32([1, rank, -1])


def tasks_of_loop():
    """Return the tasks that the four ranks of ``loop`` learn."""
    rows = [tuple(part.astype(float) for part in regression(rank)) for rank in range(4)]
    return [LeastSquares(l2=0, bias=False).build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0])) for x, y in rows]


def loop(method, steps, out="", optimizer="SGD", topology="ring", overriding=(), **settings):
    """Train a linear model with tasks that differ, four steps a round; return its weights and what was restored."""
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")

    def train():
        model = torch.nn.Linear(3, 1, bias=False, dtype=torch.float64)
        torch.nn.init.zeros_(model.weight)
        with dmtl.join(topology=topology, method=method, out=out, **settings) as peer:
            own = peer.optimizer(getattr(torch.optim, optimizer)(model.parameters(), lr=0.05), every=4)
            x, y = (torch.from_numpy(part).double() for part in regression(peer.rank))
            known = peer.restore(model=model, optimizer=own) if out else {}
            for _ in range(known.get("step", 0), steps):
                own.zero_grad()
                (torch.nn.functional.mse_loss(model(x)[:, 0], y) / 2).backward()
                own.step()
            if out and not known:
                peer.save(model=model, optimizer=own, step=steps)
        return model.weight.detach().numpy().copy()[0], known

    return dmtl.spawn(train, ranks=4, **dict(overriding))


@pytest.mark.parametrize(
    ("method", "optimizer", "settings"),
    [
        *(
            ("average", "SGD", "fedavg-gossip:steps=4"),
            ("local-gossip:share_squares=false", "SGD", "steps=4,optimizer=sgd"),
        ),
        *(("local-gossip", "AdamW", "steps=4,optimizer=adamw,weight_decay=0.01"), ("gt-adam", "Adam", "steps=4")),
        ("local-gossip:parts=2", "AdamW", "steps=4,optimizer=adamw,weight_decay=0.01"),
        *(("local-tracking", "SGD", "steps=4"), ("scaffold-gossip:outer_step=0.7", "SGD", "steps=4")),
        ("fednova-gossip", "SGD", "steps=4"),
        ("local-gossip:correction=0.4", "AdamW", "steps=4,optimizer=adamw,weight_decay=0.01"),
        ("local-gossip:lookahead=false", "AdamW", "steps=4,optimizer=adamw,weight_decay=0.01"),
    ],
)
@pytest.mark.parametrize("silent", [(), (2,)])
@pytest.mark.filterwarnings("ignore:.* keeps a sum over all ranks")
def test_a_method_makes_the_same_models_in_a_loop_and_in_a_run(method, optimizer, settings, silent):
    attack = {"byzantine": "2,", "attack": "silent"} if silent else {}
    models = np.array([w for w, _ in loop(method, 40, optimizer=optimizer, **attack)])
    tasks = tasks_of_loop()
    name = settings if ":" in settings else f"{method}{',' if ':' in method else ':'}{settings}"
    rounds = 10 + (method == "fednova-gossip")  # its ranks exchange once before the first step
    byzantine = dict.fromkeys(silent, "silent")
    run = dmtl.simulate(nx.cycle_graph(4), tasks, f"{name},step_size=0.05", rounds=rounds, byzantine=byzantine)
    np.testing.assert_allclose(models, run.models, rtol=1e-10)


@pytest.mark.parametrize("given", [{"topology": "base-k:1"}, {"overriding": {"topology": "base-k:1"}}])
def test_a_loop_has_the_momentum_of_a_run_on_a_graph_that_changes(given):
    models = np.array([w for w, _ in loop("local-gossip:share_squares=false", 40, **given)])
    tasks = tasks_of_loop()
    run = dmtl.simulate("base-k:1", tasks, "local-gossip:steps=4,step_size=0.05,momentum=0.4", rounds=10)
    np.testing.assert_allclose(models, run.models, rtol=1e-10)


def test_a_loop_has_the_momentum_of_a_run_with_a_coarse_compressor():
    models = np.array([w for w, _ in loop("local-gossip:share_squares=false", 40, compressor="top-k")])
    method = "local-gossip:steps=4,step_size=0.05,momentum=0.4"
    run = dmtl.simulate("ring", tasks_of_loop(), method, rounds=10, compressor="top-k")
    np.testing.assert_allclose(models, run.models, rtol=1e-10)


def test_a_loop_is_refused_on_a_graph_on_which_its_correction_can_diverge():
    with pytest.raises(CompatibilityError, match="can diverge on 'ring'"):
        loop("local-gossip:share_squares=false,correction=0.9,outer_step=0.75", 4)


@pytest.mark.parametrize(
    ("method", "optimizer"), [("average", "SGD"), ("local-gossip", "AdamW"), ("local-tracking", "SGD")]
)
def test_private_layers_of_an_optimiser_train_alone_and_change_nothing_else(method, optimizer):
    """The loss is a sum over two layers, so each trains as if the other were not there."""
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")

    def trained(*layers, joins=True, **settings):
        def train():
            model = torch.nn.ModuleDict({name: torch.nn.Linear(3, 1, bias=False) for name in layers})
            own = getattr(torch.optim, optimizer)(model.parameters(), lr=0.05)
            with dmtl.join(topology="ring", method=method, **settings) as peer:
                for tensor in model.parameters():
                    torch.nn.init.ones_(tensor)
                if joins:
                    peer.optimizer(own, every=2, model=model)
                x, y = map(torch.from_numpy, regression(peer.rank))
                for _ in range(8):
                    own.zero_grad()
                    sum(torch.nn.functional.mse_loss(layer(x)[:, 0], y) for layer in model.values()).backward()
                    own.step()
            return {name: layer.weight.tolist() for name, layer in model.items()}

        return dmtl.spawn(train, ranks=4)

    together, alone = trained("body"), trained("head", joins=False)
    assert together != trained("body", joins=False)
    assert trained("head", "body", private="head") == [b | h for b, h in zip(together, alone, strict=True)]


def test_private_layers_of_an_optimiser_need_their_module():
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    own = torch.optim.SGD(torch.nn.Linear(3, 1).parameters(), lr=0.1)
    with dmtl.join(private="head") as peer, pytest.raises(ConfigError, match="model=model"):
        peer.optimizer(own)


def test_mistakes_about_the_method_are_refused_in_one_sentence():
    for method, optimizer, words in (
        ("diffusion", "SGD", "method is 'diffusion'. Allowed: average, .*local-tracking"),
        ("local-gossip:step_size=1", "SGD", "step_size is up to your optimiser"),
        ("local-gossip", "SGD", "SGD has none.*share_squares=false"),
    ):
        with pytest.raises(ConfigError, match=words):
            loop(method, 4, optimizer=optimizer)


@pytest.mark.parametrize("optimizer", ["SGD", "AdamW"])
def test_steps_that_overlap_with_messages_make_the_same_models_in_a_loop_and_in_a_run(optimizer):
    """The loop merges its last message when it leaves."""
    name = f"local-gossip:parts=2,overlap=true,share_squares={optimizer == 'AdamW'}"
    models = np.array([w for w, _ in loop(name, 40, optimizer=optimizer)])
    tasks = tasks_of_loop()
    rule = "sgd" if optimizer == "SGD" else "adamw,weight_decay=0.01"
    run = dmtl.simulate(nx.cycle_graph(4), tasks, f"{name},steps=4,step_size=0.05,optimizer={rule}", rounds=10)
    np.testing.assert_allclose(models, run.models, rtol=1e-10)


@pytest.mark.parametrize(
    "method",
    [
        "average",
        "local-gossip:share_squares=false,correction=0.4,lookahead=false",
        "local-gossip:share_squares=false,overlap=true,parts=3",
        "local-tracking",
        "fednova-gossip",
    ],
)
def test_a_saved_loop_goes_on_where_it_was(tmp_path, method):
    whole = [w for w, _ in loop(method, 30)]
    loop(method, 22 if method == "local-tracking" else 20, str(tmp_path))  # in a round, or after one
    rest = loop(method, 30, str(tmp_path))
    assert {known["step"] for _, known in rest} <= {20, 22}
    assert [w.tolist() for w, _ in rest] == [w.tolist() for w in whole]


@pytest.mark.parametrize("named", [True, False], ids=["folder given", "default folder"])
def test_what_is_logged_is_in_the_files_of_the_run(tmp_path, monkeypatch, named):
    monkeypatch.chdir(tmp_path)

    def train():
        with dmtl.join(**({"out": "runs/mine"} if named else {})) as peer:
            for step in range(4):
                peer.average(np.zeros(2))
                if step != 1:
                    peer.log(loss=step, test_error=step / 10)

    dmtl.spawn(train, ranks=3)
    (folder,) = (tmp_path / "runs").iterdir()
    for log in read_rank_logs(folder).values():
        rounds = [event for event in read_events(log)[0] if event["event"] == "round"]
        # News are written after the next average, as the last ones at the end.
        known = [(event["round"], event["loss"], event.get("test_error")) for event in rounds]
        assert known == [(0, None, None), (2, 0, 0), (4, 2, 0.2), (4, 3, 0.3)]


def test_logged_names_cannot_overwrite_the_fields_of_an_event(tmp_path):
    def run(folder, names):
        def train():
            with dmtl.join(out=str(folder)) as peer:
                peer.log(loss=1, **dict.fromkeys(names, 77))
                peer.average(np.zeros(2))

        dmtl.spawn(train, ranks=2)
        return [event for event in read_events(read_rank_logs(folder)[1])[0] if event["event"] == "round"][-1]

    plain = run(tmp_path / "plain", ())
    fields = plain.keys() - {"loss"}
    logged = run(tmp_path / "logged", [*fields, "self"])
    assert {logged[f"logged_{name}"] for name in fields} == {logged["self"]} == {77}
    assert all(logged[name] == plain[name] for name in fields - {"time", "seconds"})


@pytest.mark.parametrize("crash_step", [3, 5], ids=["midway", "after the last checkpoint"])
def test_a_resumed_loop_is_reported_as_one_finished_run(tmp_path, crash_step):
    def train(folder, crash_step=None):
        with dmtl.join(out=str(folder)) as peer:
            model = np.zeros(2)
            for step in range(peer.restore(model=model).get("step", 0), 5):
                peer.log(loss=1 / (1 + step))
                peer.average(model)
                peer.save(model=model, step=step + 1)
                if step + 1 == crash_step:
                    peer.settle()  # so that all ranks have saved
                    raise InterruptedError

    dmtl.spawn(lambda: train(tmp_path / "whole"), ranks=2)
    with pytest.raises(InterruptedError):
        dmtl.spawn(lambda: train(tmp_path / "resumed", crash_step), ranks=2)
    assert read_run(tmp_path / "resumed").warnings
    dmtl.spawn(lambda: train(tmp_path / "resumed"), ranks=2)
    whole, resumed = read_run(tmp_path / "whole"), read_run(tmp_path / "resumed")
    assert resumed.warnings == ()
    for expected, rank in zip(whole.ranks, resumed.ranks, strict=True):
        assert rank.ended
        assert {0, 2, 3, 5} <= set(rank.table["round"])  # the first exchange of a start is not evaluated
        evaluated = np.isin(expected.table["round"], rank.table["round"])
        for column in ("round", "loss", "bytes"):
            np.testing.assert_array_equal(rank.table[column], expected.table[column][evaluated])


def test_without_a_folder_and_anything_logged_there_are_no_files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    dmtl.spawn(lambda: dmtl.join().average(np.zeros(2)), ranks=2)
    assert not [*tmp_path.iterdir()]


def test_every_rank_gets_as_many_rows():
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    data = torch.utils.data.TensorDataset(torch.arange(11))

    def train():
        with dmtl.join() as peer:
            loader = peer.shard(torch.utils.data.DataLoader(data, batch_size=2))
            return [int(row) for (batch,) in loader for row in batch], peer.shard(list(range(11)))

    assert dmtl.spawn(train, ranks=3) == [([0, 3, 6], [0, 3, 6]), ([1, 4, 7], [1, 4, 7]), ([2, 5, 8], [2, 5, 8])]


def shards_of(data):
    return dmtl.spawn(lambda: dmtl.join().shard(data), ranks=2)


def test_a_shard_is_the_same_kind_of_table():
    pandas = pytest.importorskip("pandas")
    frame = pandas.DataFrame({"a": range(5)}, index=[0.5, 0.1, 0.4, 0.3, 0.2])
    assert shards_of(frame)[1]["a"].tolist() == shards_of(frame["a"])[1].tolist() == [1, 3]
    assert shards_of(csr_array(np.arange(5)[:, None]))[1].toarray().tolist() == [[1], [3]]
    assert shards_of({"x": [0, 1, 2, 3], "y": (4, 5, 6, 7)})[1] == {"x": [1, 3], "y": (5, 7)}


def test_a_shard_of_a_data_set_of_hugging_face_is_one_too():
    datasets, torch = pytest.importorskip("datasets"), pytest.importorskip("torch")
    data = datasets.Dataset.from_dict({"label": list(range(5))}).with_format("torch")
    splits = shards_of(datasets.DatasetDict(train=data))[1]
    assert (type(splits), type(splits["train"])) == (datasets.DatasetDict, datasets.Dataset)
    assert splits["train"][:]["label"].tolist() == [1, 3]
    loader = shards_of(torch.utils.data.DataLoader(data, batch_size=2))[0]
    assert [batch["label"].tolist() for batch in loader] == [[0, 2]]


def test_local_steps_of_adam_are_those_of_pytorch():
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    quadratic, x = quadratics(1, 6)[0], np.zeros(6)
    method = FedAvgGossip(steps=7, step_size=0.1, weight_decay=0.3, optimizer="adam")
    (state,) = run_nodes(network(nx.empty_graph(1), method, [quadratic]), 2)
    w = torch.tensor(x, requires_grad=True)
    optimizer = torch.optim.AdamW([w], lr=0.1, weight_decay=0.3)
    for _ in range(3 * 7):  # once before round 0
        w.grad = torch.from_numpy(quadratic.grad(w.detach().numpy()))
        optimizer.step()
    np.testing.assert_allclose(state.model.psi, w.detach().numpy(), rtol=1e-12)


def test_rows_come_from_any_data_set_with_a_length(tmp_path):
    rows = {
        "make": "[([[n, 1.0], [2, 3]], n % 3, 'ab'[n // 6]) for n in range(12)]",
        "empty": "[]",
        "bare": "[1.0, 2.0]",
    }
    (tmp_path / "own.py").write_text("".join(f"def {name}():\n    return {what}\n" for name, what in rows.items()))
    pool = Samples(f"{tmp_path}/own.py:make").load(0, 0)
    assert (pool.x[5].tolist(), pool.y.tolist(), pool.classes) == ([5, 1, 2, 3], [0, 1, 2] * 4, 3)
    assert (pool.labels, pool.task.tolist()) == (("a", "b"), [0] * 6 + [1] * 6)
    for name, words in (("empty", "Return a data set with rows and a length"), ("bare", r"Return \(features, target")):
        with pytest.raises(ConfigError, match=words):
            Samples(f"{tmp_path}/own.py:{name}").load(0, 0)


def test_a_model_that_is_not_finite_is_named_with_its_rank():
    def train():
        with dmtl.join(topology="complete", screen="auto") as peer:
            peer.average(np.full(3, np.nan if peer.rank == 2 else 1.0))

    with pytest.raises(DivergedError, match="rank 2 diverged in round 0: the training loop made a model that is not"):
        dmtl.spawn(train, ranks=4)


@pytest.mark.parametrize("ranks", [2, 3])
def test_a_data_set_whose_slices_are_not_its_rows_is_sharded_by_index(ranks):
    pytest.importorskip("torch")

    class Pairs:
        def __len__(self):
            return 6

        def __getitem__(self, index):
            return [np.arange(6)[index], -np.arange(6)[index]]

    class Names(Pairs):
        def __getitem__(self, index):
            return list("abcdef")[index].upper()

    def train():
        with dmtl.join() as peer:
            return list(peer.shard(Pairs())), list(peer.shard(Names()))

    pairs, names = zip(*dmtl.spawn(train, ranks=ranks), strict=True)
    assert sorted(pair for shard in pairs for pair in shard) == [[index, -index] for index in range(6)]
    assert sorted(name for shard in names for name in shard) == list("ABCDEF")
