"""The callbacks, with the real frameworks: they exchange, and the frameworks' own resume has equal bits."""

from __future__ import annotations

import shutil
import socket

import pytest

import dmtl

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
pytestmark = pytest.mark.filterwarnings(
    "ignore::DeprecationWarning", "ignore::FutureWarning", "ignore:::lightning", "ignore:.*pin_memory"
)
METHODS = ["average", "auto", "local-gossip"]


def needs(name, extra):
    return pytest.importorskip(name, reason=f"{name} is not installed: pip install 'dmtl[{extra}]'")


def trained(model):
    return torch.cat([one.detach().flatten() for one in model.parameters() if one.requires_grad]).tolist()


def with_transformers(folder, method, rows=(6, 6, 6)):
    """Train LoRA adapters of a tiny GPT-2 for 12 steps; return them, and the checkpoint that was resumed."""
    needs("accelerate", "transformers")
    transformers, peft = needs("transformers", "transformers"), needs("peft", "transformers")

    def train():
        torch.manual_seed(0)
        config = transformers.GPT2Config(vocab_size=16, n_embd=8, n_layer=1, n_head=1, bos_token_id=0, eos_token_id=0)
        lora = peft.LoraConfig(r=2, task_type="CAUSAL_LM", fan_in_fan_out=True)
        model = peft.get_peft_model(transformers.GPT2LMHeadModel(config), lora)
        with dmtl.join(topology="complete", method=method) as peer:
            data = [{"input_ids": row, "labels": row} for row in torch.randint(8, (rows[peer.rank], 8)) + 4 * peer.rank]
            arguments = transformers.TrainingArguments(
                str(folder), use_cpu=True, per_device_train_batch_size=1, num_train_epochs=2, learning_rate=0.05,
                save_steps=4, disable_tqdm=True,
            )  # fmt: skip
            callback = dmtl.trainer_callback(peer, every=3)
            trainer = transformers.Trainer(model, arguments, train_dataset=data, callbacks=[callback])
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


def test_a_trainer_with_fewer_rows_ends_with_the_common_model(tmp_path):
    models, _ = with_transformers(tmp_path, "average", rows=(2, 6, 6))
    assert models[0] == pytest.approx(models[1], abs=1e-6)


def with_lightning(folder, method, checkpoint=lambda rank: None, **arguments):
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
            callbacks = [dmtl.lightning_callback(peer, every=4), lightning.callbacks.ModelCheckpoint(save_top_k=-1)]
            trainer = lightning.Trainer(
                accelerator="cpu", max_epochs=4, default_root_dir=folder, callbacks=callbacks,
                enable_progress_bar=False, enable_model_summary=False, **arguments,
            )  # fmt: skip
            rows = torch.utils.data.DataLoader(torch.randn(10, 3) + peer.rank, 2)
            trainer.fit(model, rows, ckpt_path=checkpoint(peer.rank), weights_only=True)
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


def test_ranks_of_lightning_that_would_overwrite_each_others_checkpoints_are_refused(tmp_path):
    with pytest.raises(dmtl.ConfigError, match="checkpoints into one folder"):
        with_lightning(tmp_path, "average", logger=False)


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
def test_accelerate_starts_no_ddp_across_the_ranks_and_one_that_it_has_started_is_refused(
    mpirun, tmp_path, monkeypatch
):
    needs("accelerate", "transformers")
    with socket.create_server(("127.0.0.1", 0)) as free:
        monkeypatch.setenv("MASTER_PORT", str(free.getsockname()[1]))
    monkeypatch.setenv("MASTER_ADDR", "127.0.0.1")
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    apart, joined = (
        mpirun(2, "-c", ACCELERATE, when, str(tmp_path / when), timeout=250) for when in ("later", "first")
    )
    assert (apart.returncode, apart.stdout.count("Linear")) == (0, 2), apart.stderr
    assert joined.returncode
    assert "torch.distributed joins 2 processes" in joined.stderr
