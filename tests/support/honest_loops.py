"""Training loops behind ``screen="auto"`` in which nobody attacks. Each function returns the worst rank's error."""

from functools import partial

import numpy as np
import pytest
from sklearn.datasets import load_digits

import dmtl


def train_regressions(sizes, seed, unit=150.0, first_epoch=0, outlier_epoch=None, **options):
    """Return the RMSE, in the target's unit, of SGD on sites of these sizes. The last may be late, or jump."""
    slopes = np.random.default_rng(seed).normal(size=10) / 3

    def train():
        with dmtl.join() as peer:
            rng = np.random.default_rng([seed, 1 + peer.rank])
            x = rng.normal(size=(sizes[peer.rank], 10))
            y = unit * (x @ slopes + 0.4 * rng.normal(size=len(x)))
            is_last = peer.rank == peer.size - 1
            model = np.zeros(10)
            for epoch in range(20):
                for row in range(0 if is_last and epoch < first_epoch else len(x)):
                    model -= 0.01 * (x[row] @ model - y[row]) * x[row]
                if is_last and epoch == outlier_epoch:
                    model[0] += 100 * unit
                peer.average(model)
        return np.hypot(np.linalg.norm(model / unit - slopes), 0.4)

    return max(dmtl.spawn(train, ranks=len(sizes), **{"topology": "complete", "screen": "auto"} | options))


def train_networks(kind, seed):
    """Return the error rate of four small neural networks on digits."""
    torch = pytest.importorskip("torch")
    images, labels = map(torch.as_tensor, load_digits(return_X_y=True))
    has_empty_site = kind == "empty-site"
    images = images.float() * (20 if has_empty_site else 0.06)
    torch.manual_seed(seed)
    training_rows, test_rows = torch.randperm(len(labels)).tensor_split([320])
    sites = (training_rows if has_empty_site else training_rows[labels[training_rows].argsort(stable=True)]).chunk(4)
    models = []
    for _ in sites:
        torch.manual_seed(seed)
        layers = [torch.nn.Linear(64, 24), *[torch.nn.BatchNorm1d(24)] * has_empty_site]
        models.append(torch.nn.Sequential(*layers, torch.nn.Tanh(), torch.nn.Linear(24, 10)))

    def train():
        with dmtl.join(method="scaffold-gossip" if kind == "scaffold" else "average") as peer:
            model = models[peer.rank]
            optimizer = torch.optim.SGD(model.parameters(), 0.4)
            if kind == "scaffold":
                peer.optimizer(optimizer, every=4)
            for _ in range(60):
                optimizer.zero_grad()
                if peer.rank or not has_empty_site:
                    rows = sites[peer.rank]
                    torch.nn.functional.cross_entropy(model(images[rows]), labels[rows]).backward()
                if kind == "gradients":
                    peer.average([parameter.grad for parameter in model.parameters()])
                optimizer.step()
                if has_empty_site:
                    peer.average(model)
        return (model.eval()(images[test_rows]).argmax(dim=1) != labels[test_rows]).double().mean().item()

    return max(dmtl.spawn(train, ranks=4, topology="complete", screen="auto"))


LOOPS = {
    "numbers tiny-site": partial(train_regressions, [60] * 5 + [3]),
    "numbers empty-site": partial(train_regressions, [60] * 5 + [0]),
    "numbers late-site": partial(train_regressions, [60] * 6, first_epoch=18),
    "numbers long-step": partial(train_regressions, [60] * 6, outlier_epoch=16),
    **{f"neural {kind}": partial(train_networks, kind) for kind in ("empty-site", "gradients", "scaffold")},
}
