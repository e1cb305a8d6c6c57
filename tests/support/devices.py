"""Tests of the path for GPUs run on CPU tensors, and again on a GPU if there is one."""

from collections import Counter
from contextlib import contextmanager

import pytest

from dmtl.core.device.transfers import TRAFFIC

torch = pytest.importorskip("torch")

needs_gpu = [pytest.mark.gpu, pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a GPU")]
on_each_device = pytest.mark.parametrize("device", ["cpu", pytest.param("cuda:0", marks=needs_gpu)])


@contextmanager
def count_traffic():
    """Yield a counter that afterwards has the transfers of the block."""
    traffic = Counter()
    before = TRAFFIC.copy()
    yield traffic
    traffic.update(TRAFFIC - before)


def list_untranslated(traffic):
    return [name for name in traffic if name.startswith("untranslated")]
