"""The callbacks, with the real frameworks: they exchange, and the frameworks' own resume has equal bits."""

from __future__ import annotations

import csv
import shutil
import socket

import pytest

import dmtl
from dmtl.peer._frameworks.base import is_same_folder

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
pytestmark = pytest.mark.filterwarnings(
    "ignore::DeprecationWarning", "ignore::FutureWarning", "ignore:::lightning", "ignore:.*pin_memory"
)
METHODS = ["average", "auto", "local-gossip"]


def needs(name, extra):
    return pytest.importorskip(name, reason=f"{name} is not installed: pip install 'dmtl[{extra}]'")


def trained(model):
    return torch.cat([one.detach().flatten() for one in model.parameters() if one.requires_grad]).tolist()


def with_transformers(folder, method, rows=(6, 6, 6), every=3, before_step=lambda rank, step: None, **settings):
    """Train LoRA adapters of a tiny GPT-2 for 12 steps; return them, and the checkpoint that was resumed."""
    needs("accelerate", "transformers")
    transformers, peft = needs("transformers", "transformers"), needs("peft", "transformers")

    settings.setdefault("per_device_train_batch_size", 1)

    def train():
        torch.manual_seed(0)
        config = transformers.GPT2Config(vocab_size=16, n_embd=8, n_layer=1, n_head=1, bos_token_id=0, eos_token_id=0)
        lora = peft.LoraConfig(r=2, task_type="CAUSAL_LM", fan_in_fan_out=True)
        model = peft.get_peft_model(transformers.GPT2LMHeadModel(config), lora)
        with dmtl.join(topology="complete", method=method) as peer:
            data = [{"input_ids": row, "labels": row} for row in torch.randint(8, (rows[peer.rank], 8)) + 4 * peer.rank]
            arguments = transformers.TrainingArguments(
                str(folder), use_cpu=True, num_train_epochs=2, learning_rate=0.05,
                save_steps=4, disable_tqdm=True, **settings,
            )  # fmt: skip
            callback, observer = dmtl.trainer_callback(peer, every=every), transformers.TrainerCallback()
            observer.on_step_begin = lambda args, state, *_, **__: before_step(peer.rank, state.global_step)
            trainer = transformers.Trainer(model, arguments, train_dataset=data, callbacks=[callback, observer])
            trainer.train(resume_from_checkpoint=(last := callback.last_checkpoint()))
        return trained(model), last

    return tuple(zip(*dmtl.spawn(train, ranks=3), strict=True))


@pytest.mark.parametrize("method", METHODS)
def test_a_trainer_resumes_from_the_last_checkpoint_that_all_have_with_equal_bits(tmp_path, method):
    whole, resumed = with_transformers(tmp_path, method)
    assert resumed == (None,) * 3
    assert (whole[0] == pytest.approx(whole[1], abs=1e-6)) == (method != "auto")
    (tmp_path / "rank-0001/checkpoint-12/trainer_state.json").write_text("{")
    shutil.rmtree(tmp_path / "rank-0002/checkpoint-12")
    assert with_transformers(tmp_path, method) == (
        whole,
        tuple(str(tmp_path / f"rank-{rank:04d}/checkpoint-8") for rank in range(3)),
    )


def crash_at(crash_step):
    def crash(rank, step):
        if (rank, step) == (1, crash_step):
            raise InterruptedError

    return crash


@pytest.mark.parametrize(
    ("strategy", "crashes"), [("epoch", False), pytest.param("steps", True, marks=pytest.mark.slow)]
)
def test_the_last_checkpoint_of_a_trainer_with_fewer_rows_has_the_common_final_model(tmp_path, strategy, crashes):
    load_file = needs("safetensors.torch", "transformers").load_file
    settings = {"rows": (2, 6, 6), "every": 5, "save_strategy": strategy}
    if crashes:  # after the small site has taken its last step
        with pytest.raises(InterruptedError):
            with_transformers(tmp_path, "average", before_step=crash_at(9), **settings)
    models, _ = with_transformers(tmp_path, "average", **settings)
    assert models[0] == pytest.approx(models[1], abs=1e-6)
    for rank, step in enumerate((4, 12, 12)):
        saved = load_file(tmp_path / f"rank-{rank:04d}/checkpoint-{step}/adapter_model.safetensors")
        assert torch.cat([saved[name].flatten() for name in sorted(saved)]).tolist() == models[rank]


@pytest.mark.slow
def test_a_finished_trainer_that_is_resumed_keeps_its_model(tmp_path):
    models, _ = with_transformers(tmp_path, "local-gossip:lookahead=false", every=5)
    assert with_transformers(tmp_path, "local-gossip:lookahead=false", every=5)[0] == models


def test_one_trainer_may_begin_again_with_smaller_batches(tmp_path):
    failures = [RuntimeError("CUDA out of memory.")]

    def run_out_of_memory(rank, step):
        if (rank, step) == (1, 1) and failures:
            raise failures.pop()

    settings = {"per_device_train_batch_size": 3, "auto_find_batch_size": True}
    models, _ = with_transformers(tmp_path, "average", before_step=run_out_of_memory, **settings)
    assert not failures
    assert models[0] == pytest.approx(models[1], abs=1e-6)


def with_lightning(
    folder, method, checkpoint=lambda rank: None, rows=(10, 10, 10), saver=None, version=None, **arguments
):
    """Train a line for four epochs of five steps; return it."""
    lightning = needs("lightning.pytorch", "lightning")

    class Line(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = torch.nn.Linear(3, 1)

        def training_step(self, batch):
            self.log("loss", loss := (self.layer(batch)[:, 0] - batch[:, 0].square()).square().mean())
            return loss

        def configure_optimizers(self):
            return torch.optim.AdamW(self.parameters(), 0.05)

    def train():
        torch.manual_seed(0)
        model = Line()
        with dmtl.join(topology="complete", method=method) as peer:
            saving = saver(peer.rank) if saver else {"save_top_k": -1}
            callbacks = [dmtl.lightning_callback(peer, every=4), lightning.callbacks.ModelCheckpoint(**saving)]
            logging = {"logger": lightning.loggers.CSVLogger(folder, version=version(peer.rank))} if version else {}
            trainer = lightning.Trainer(
                accelerator="cpu", max_epochs=4, default_root_dir=folder, callbacks=callbacks,
                enable_progress_bar=False, enable_model_summary=False, **logging, **arguments,
            )  # fmt: skip
            loader = torch.utils.data.DataLoader(torch.randn(rows[peer.rank], 3) + peer.rank, 2)
            trainer.fit(model, loader, ckpt_path=checkpoint(peer.rank), weights_only=True)
        return trained(model)

    return dmtl.spawn(train, ranks=3)


@pytest.mark.parametrize("method", METHODS)
def test_lightning_resumes_with_equal_bits(tmp_path, monkeypatch, method):
    def second(rank):
        return next(tmp_path.glob(f"rank-{rank:04d}/*/version_0/checkpoints/epoch=1-*"))

    monkeypatch.chdir(tmp_path)
    whole = with_lightning(tmp_path, method)
    assert (whole[0] == pytest.approx(whole[1], abs=1e-6)) == (method != "auto")
    assert with_lightning(tmp_path, method, second) == whole
    with pytest.raises(dmtl.ResultsError, match="rank 1 starts afresh, and rank 0 resumes from step 10"):
        with_lightning(tmp_path, method, lambda rank: None if rank == 1 else second(rank))


def test_the_last_checkpoints_of_lightning_have_the_common_final_model(tmp_path):
    def check(models):
        assert models[0] == pytest.approx(models[1], abs=1e-6)
        for rank, model in enumerate(models):
            for name in ("epoch=3-*", "last.ckpt"):
                saved = torch.load(max(tmp_path.glob(f"{rank}/{name}")), weights_only=True)["state_dict"]
                assert torch.cat([tensor.flatten() for tensor in saved.values()]).tolist() == model

    def save_last_two(rank):
        return {"dirpath": tmp_path / str(rank), "save_top_k": -1, "save_last": True, "enable_version_counter": False}

    def find_checkpoint(rank):
        """The small site has finished, and the others have not."""
        return next(tmp_path.glob(f"{rank}/epoch={2 if rank else 3}-*"))

    settings = {"rows": (2, 14, 10), "saver": save_last_two, "logger": False}
    check(with_lightning(tmp_path, "average", **settings))
    with pytest.warns(UserWarning, match="resume from steps 4 to 21|exists and is not empty"):
        check(with_lightning(tmp_path, "average", find_checkpoint, **settings))


def test_folders_are_the_same_if_ranks_see_each_others_files_whatever_their_paths_are(tmp_path):
    def compare(*folders):
        return dmtl.spawn(lambda: is_same_folder(peer := dmtl.join(), folders[peer.rank]), ranks=len(folders))

    (tmp_path / "link").symlink_to(tmp_path / "a")
    assert compare(tmp_path / "a", tmp_path / "b", None) == [False] * 3
    assert compare(tmp_path / "a", tmp_path / "b", tmp_path / "link") == [True] * 3
    assert compare("s3://bucket/a", "s3://bucket/a") == [True] * 2
    assert not [*tmp_path.glob("*/.*")]


def test_ranks_of_lightning_that_would_overwrite_each_others_checkpoints_are_refused(tmp_path):
    with pytest.raises(dmtl.ConfigError, match="checkpoints into one folder"):
        with_lightning(tmp_path, "average", logger=False)


@pytest.mark.every_case
@pytest.mark.filterwarnings("ignore:.*exists and is not empty")
@pytest.mark.parametrize("has_own_versions", [False, True])
def test_lightning_keeps_a_named_version_and_resumes_from_last(tmp_path, has_own_versions):
    def find_saver(rank):
        return {"save_last": True, "dirpath": None if has_own_versions else tmp_path / f"site{rank}"}

    settings = {"saver": find_saver, "version": lambda rank: f"first{rank * has_own_versions}", "max_steps": 5}
    stopped = with_lightning(tmp_path, "average", **settings)
    assert with_lightning(tmp_path, "average", lambda rank: "last", rows=(4, 4, 4), **settings) == stopped
    assert len([*tmp_path.glob("*/first*" if has_own_versions else "rank-*/*/first0")]) == 3


@pytest.mark.filterwarnings("ignore:.*there is no last checkpoint")
def test_a_common_version_is_refused_only_if_the_last_checkpoint_is_asked_for(tmp_path):
    settings = {"saver": lambda rank: {"save_last": True}, "version": lambda rank: "first", "max_steps": 2}
    with_lightning(tmp_path, "average", **settings)
    assert len([*tmp_path.glob("rank-*/*/first/checkpoints/last.ckpt")]) == 3
    with pytest.raises(dmtl.ConfigError, match="dirpath"):
        with_lightning(tmp_path, "average", lambda rank: "last", **settings)


@pytest.mark.filterwarnings("ignore:.*there is no last checkpoint")
def test_sites_with_their_own_dirpath_keep_their_logs_apart_if_the_last_checkpoint_is_asked_for(tmp_path):
    settings = {"saver": lambda rank: {"save_last": True, "dirpath": tmp_path / f"site{rank}"}, "max_steps": 1}
    with_lightning(
        tmp_path, "average", lambda rank: "last", version=lambda rank: "first", log_every_n_steps=1, **settings
    )
    assert len([*tmp_path.glob("rank-*/*/first/metrics.csv")]) == 3


@pytest.mark.filterwarnings("ignore:.*exists and is not empty", "ignore:.*there is no last checkpoint")
def test_a_second_start_with_a_common_numbered_version_says_that_it_starts_afresh(tmp_path):
    settings = {"saver": lambda rank: {"save_last": True}, "version": lambda rank: 4711, "max_steps": 5}
    settings |= {"log_every_n_steps": 1}
    with_lightning(tmp_path, "average", **settings)
    with pytest.warns(UserWarning, match="starts afresh.*its own version or dirpath"):
        with_lightning(tmp_path, "average", lambda rank: "last", **settings)


def test_every_site_writes_its_logs_whatever_rank_lightning_has_read_from_slurm(tmp_path, monkeypatch):
    monkeypatch.setattr(needs("lightning.pytorch.utilities", "lightning").rank_zero_only, "rank", 2)
    with_lightning(tmp_path, "average", version=lambda rank: f"site{rank}", max_steps=2, log_every_n_steps=1)
    assert len([*tmp_path.glob("*/site*/metrics.csv")]) == 3


SLURM = """
import os, sys, warnings
rank = os.environ.get("OMPI_COMM_WORLD_RANK") or os.environ["PMI_RANK"]
os.environ.update(SLURM_PROCID=rank, SLURM_LOCALID=rank, SLURM_NODEID="0", SLURM_NTASKS="2", SLURM_JOB_ID="4711")
os.environ.update(SLURM_NTASKS_PER_NODE="2", SLURM_JOB_NAME="sites")
import lightning.pytorch as lightning, torch, dmtl
from lightning.pytorch.loggers import CSVLogger

class Line(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)
    def training_step(self, batch):
        self.log("site", float(rank))
        return self.layer(batch).sum()
    def validation_step(self, batch):
        self.log("validated_site", float(rank))
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)

def train(name, loggers, saves):
    with dmtl.join(out=name) as peer:
        savers = [lightning.callbacks.ModelCheckpoint(save_last=True)] * saves
        trainer = lightning.Trainer(
            accelerator="cpu", devices=1, max_epochs=2, log_every_n_steps=1, logger=loggers, enable_checkpointing=saves,
            callbacks=[dmtl.lightning_callback(peer), *savers], enable_progress_bar=False, enable_model_summary=False,
        )
        batches = torch.utils.data.DataLoader(torch.ones(2, 1))
        if name == "own" or (name == "evaluated" and peer.rank):
            trainer.validate(Line(), batches, verbose=False)
        trainer.fit(Line(), batches, batches, ckpt_path="last" if saves else None)

os.chdir(sys.argv[1])
warnings.simplefilter("always", UserWarning)
train("own", CSVLogger("logs", f"site{rank}", "a"), False)
train("named", [CSVLogger("logs", name, "a", flush_logs_every_n_steps=1) for name in ("first", "second")], False)
train("evaluated", CSVLogger("logs", "evaluated", "a"), False)
for name in ("started", "restarted"):
    train(name, CSVLogger("numbered", version=int(os.environ["SLURM_JOB_ID"])), True)
"""


@pytest.mark.mpi
@pytest.mark.slow
def test_under_slurm_each_log_has_one_writer_and_a_numbered_restart_warns(mpirun, tmp_path):
    needs("lightning.pytorch", "lightning")
    done = mpirun(2, "-c", SLURM, str(tmp_path))
    assert done.returncode == 0, done.stderr
    for name in ("first", "second"):
        for rank, folder in enumerate(("a", "a/rank-0001")):
            rows = [*csv.DictReader((tmp_path / "logs" / name / folder / "metrics.csv").read_text().splitlines())]
            assert [float(row["site"]) for row in rows if row["site"]] == [rank] * 4
            assert {float(row["validated_site"]) for row in rows if row["validated_site"]} == {rank}
    assert done.stderr.count("this training starts afresh") == 2
    for folder in ("site0/a", "site1/a", "evaluated/a", "evaluated/a/rank-0001"):
        rows = csv.DictReader((tmp_path / "logs" / folder / "metrics.csv").read_text().splitlines())
        assert [float(row["site"]) for row in rows if row["site"]] == [int("1" in folder)] * 4
    assert done.stderr.count("has evaluated into") == 1
    assert done.stderr.count("evaluates before fit") == 1


ACCELERATE = """
import os, sys, accelerate, torch, dmtl
if sys.argv[1] == "first":
    accelerate.PartialState(cpu=True)
with dmtl.join(out=sys.argv[2]) as peer:
    if "OMPI_COMM_WORLD_SIZE" not in os.environ:
        os.environ["PMI_SIZE"] = "1"
    model = accelerate.Accelerator(cpu=True).prepare(torch.nn.Linear(1, 1))
    print(type(peer.average(model)).__name__)
"""


@pytest.mark.mpi
@pytest.mark.slow
def test_accelerate_starts_no_ddp_across_the_ranks_and_one_that_it_has_started_is_refused(
    mpirun, tmp_path, monkeypatch
):
    needs("accelerate", "transformers")
    with socket.create_server(("127.0.0.1", 0)) as free:
        monkeypatch.setenv("MASTER_PORT", str(free.getsockname()[1]))
    monkeypatch.setenv("MASTER_ADDR", "127.0.0.1")
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    apart, joined = (mpirun(2, "-c", ACCELERATE, when, str(tmp_path / when)) for when in ("later", "first"))
    assert (apart.returncode, apart.stdout.count("Linear")) == (0, 2), apart.stderr
    assert joined.returncode
    assert "torch.distributed joins 2 processes" in joined.stderr


def test_the_judge_of_a_callback_can_keep_a_site_alone_beside_private_heads_of_other_sizes(tmp_path, capsys):
    lightning = needs("lightning.pytorch", "lightning")

    class Network(lightning.LightningModule):
        def __init__(self, outputs):
            super().__init__()
            self.body = torch.nn.Linear(30, 20)
            self.head = torch.nn.Linear(20, outputs)

        def training_step(self, batch):
            hidden = self.body(batch)
            return (hidden - batch[:, :20]).square().mean() + self.head(hidden).square().mean()

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.1)

    def train(method):
        torch.manual_seed(0)
        with dmtl.join(topology="complete", method=method, private=["head"]) as peer:
            model = Network(2 + peer.rank)
            rows = torch.randn(32, 30, generator=torch.Generator().manual_seed(peer.rank))
            held_out = torch.randn(200, 30, generator=torch.Generator().manual_seed(9))

            def judge():  # At rank 0 no pull gains anything.
                return (model.body(held_out) - held_out[:, :20]).square().mean(1) if peer.rank else torch.ones(8)

            trainer = lightning.Trainer(
                accelerator="cpu", max_epochs=2, default_root_dir=tmp_path, logger=False, enable_checkpointing=False,
                callbacks=[dmtl.lightning_callback(peer, every=2, judge=judge)],
                enable_progress_bar=False, enable_model_summary=False,
            )  # fmt: skip
            trainer.fit(model, torch.utils.data.DataLoader(rows, 16))
        return trained(model)

    together = dmtl.spawn(lambda: train("auto:trust_majority=false"), ranks=3)
    alone = dmtl.spawn(lambda: train("auto:0"), ranks=3)
    assert [own == other for own, other in zip(together, alone, strict=True)] == [True, False, False]
    said = capsys.readouterr().err
    assert "rank 0 stayed alone because held-out rows showed no gain" in said
    assert "rank 1 followed its neighbours" in said
