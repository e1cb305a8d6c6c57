"""Images are read in the layouts of torchvision and Keras, no file runs code, and damaged files are refused."""

from __future__ import annotations

import gzip
import os
import pickle
import struct
from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.data._images.cifar import read_batch
from dmtl.settings.specs import make_from_spec
from dmtl.study.published import _mnist

RNG = np.random.default_rng(0)
LABELS = np.arange(60, dtype=np.uint8) % 3
GREY = RNG.integers(0, 256, (60, 28, 28), np.uint8)
COLOUR = RNG.integers(0, 256, (60, 3072), np.uint8)
IS_TEST = np.arange(60) >= 50


def write_idx(folder: Path, suffix: str = "") -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for part, rows in (("train", ~IS_TEST), ("t10k", IS_TEST)):
        for kind, array in (("images", GREY[rows]), ("labels", LABELS[rows])):
            content = np.array([2048 + array.ndim, *array.shape], ">u4").tobytes() + array.tobytes()
            path = folder / f"{part}-{kind}-idx{array.ndim}-ubyte{suffix}"
            path.write_bytes(gzip.compress(content) if suffix else content)


def write_keras(path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    np.savez(path, x_train=GREY[:50], y_train=LABELS[:50], x_test=GREY[50:], y_test=LABELS[50:, None])


def pickle_as_python_2(pixels: np.ndarray, labels: np.ndarray, key: bytes = b"labels") -> bytes:
    """The form of the published batches, whose strings are bytes."""

    def string(text: bytes) -> bytes:
        return b"T" + struct.pack("<i", len(text)) + text

    dtype = b"cnumpy\ndtype\n" + string(b"u1") + b"K\0K\1\x87R(K\3" + string(b"|") + b"NNNJ\xff\xff\xff\xff"
    dtype += b"J\xff\xff\xff\xffK\0tb"
    array = b"cnumpy.core.multiarray\n_reconstruct\nq\2cnumpy\nndarray\nK\0\x85" + string(b"b") + b"\x87R(K\1"
    array += struct.pack("<cHcH", b"M", len(pixels), b"M", 3072) + b"\x86" + dtype + b"\x89"
    array += string(pixels.tobytes()) + b"tb"
    numbers = b"](" + b"".join(b"K" + bytes([label]) for label in labels.tolist()) + b"e"
    return b"\x80\2}q\1(" + string(b"data") + array + string(key) + numbers + b"u."


def write_cifar_10(folder: Path) -> None:
    folder.mkdir(parents=True)
    for index, name in enumerate([*(f"data_batch_{number}" for number in range(1, 6)), "test_batch"]):
        rows = slice(10 * index, 10 * index + 10)
        (folder / name).write_bytes(pickle_as_python_2(COLOUR[rows], LABELS[rows]))


def write_cifar_100(folder: Path) -> None:
    folder.mkdir(parents=True)
    (folder / "meta").touch()
    for name, rows in (("train", ~IS_TEST), ("test", IS_TEST)):
        (folder / name).write_bytes(pickle_as_python_2(COLOUR[rows], LABELS[rows], b"fine_labels"))


def load(data: object):
    return make_from_spec("data", dmtl.Config(data=data).data).load(1, 0)


@pytest.fixture(autouse=True)
def _empty_home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("KERAS_HOME", raising=False)


@pytest.mark.parametrize(
    ("write", "place", "names"),
    [
        (write_idx, "data/MNIST/raw", ["data", "data/MNIST", "data/MNIST/raw", "mnist", "MNIST", "mnist:data"]),
        (write_idx, "data/FashionMNIST/raw", ["data/FashionMNIST", "fashion-mnist", "FashionMNIST"]),
        (lambda folder: write_idx(folder, ".gz"), "home/.keras/datasets/fashion-mnist", ["fashion-mnist"]),
        (write_keras, "home/.keras/datasets/mnist.npz", ["~/.keras/datasets/mnist.npz", "mnist"]),
        (lambda path: np.savez(path, X=GREY, y=LABELS, test=IS_TEST), "own.npz", ["own.npz", Path("own.npz")]),
        (write_cifar_10, "data/cifar-10-batches-py", ["data", "data/cifar-10-batches-py", "cifar10", "CIFAR-10"]),
        (write_cifar_100, "data/cifar-100-python", ["data", "cifar100"]),
    ],
)
def test_each_layout_gives_its_pixels_labels_and_test_rows(write, place, names):
    write(Path(place))
    for name in names:
        pool = load(name)
        assert np.array_equal(pool.x, COLOUR if "cifar" in place else GREY.reshape(60, -1))
        assert pool.image_shape == ((3, 32, 32) if "cifar" in place else (28, 28))
        assert np.array_equal(pool.y, LABELS)
        assert np.array_equal(pool.test, IS_TEST)


@pytest.mark.parametrize("order", ["C", "F"])
@pytest.mark.parametrize("protocol", [2, 3, 4, 5])
def test_read_batch_agrees_with_pickle(protocol, order):
    batch = {b"data": np.asarray(COLOUR, order=order), b"labels": LABELS.tolist(), b"filenames": [b"a.png"] * 60}
    pixels, labels = read_batch(pickle.dumps(batch, protocol))
    assert np.array_equal(pixels.reshape(60, -1), COLOUR)
    assert np.array_equal(labels, LABELS)


class MakesFolder:
    def __reduce__(self):
        return os.mkdir, ("has run",)


def test_neither_a_batch_nor_an_array_can_run_code():
    write_cifar_10(Path("cifar"))
    Path("cifar/test_batch").write_bytes(pickle.dumps({"data": MakesFolder(), "labels": [0]}))
    with pytest.raises(ConfigError, match=r"test_batch.* asks to run \w+\.mkdir"):
        load("cifar")
    np.savez("own.npz", x=GREY, y=np.array([MakesFolder()] * 60))
    with pytest.raises(ConfigError, match=r"own\.npz.* cannot be read"):
        load("own.npz")
    assert not Path("has run").exists()


def test_read_batch_raises_only_value_errors_for_damaged_bytes():
    content = pickle_as_python_2(COLOUR[:1], LABELS[:1])
    refused = 0
    for index in [*range(190), *range(len(content) - 25, len(content))]:
        for damaged in (content[:index], content[:index] + b"\xff" + content[index + 1 :]):
            try:
                read_batch(damaged)
            except ValueError:
                refused += 1
    assert refused > 300


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda content: content[:-1], "announces 7,840 bytes, and 7,839 follow"),
        (lambda content: content[:4] + b"\xff" * 12, "announces [0-9,]{30,} bytes, and 0 follow"),
        (lambda content: b"<html>", "does not begin like an IDX file"),
        (lambda content: content[:7] + b"\x09" + content[8:-784], "9 images with 10 labels"),
    ],
)
def test_a_damaged_idx_file_is_refused(damage, message):
    write_idx(Path("raw"))
    file = Path("raw/t10k-images-idx3-ubyte")
    file.write_bytes(damage(file.read_bytes()))
    with pytest.raises(ConfigError, match=message):
        load("raw")


def test_missing_and_oversize_files_are_refused(monkeypatch):
    write_idx(Path("raw"), ".gz")
    Path("raw/t10k-labels-idx1-ubyte.gz").unlink()
    with pytest.raises(ConfigError, match=r"t10k-labels-idx1-ubyte' cannot be read: there is no file"):
        load("raw")
    Path("raw/t10k-labels-idx1-ubyte.gz").write_bytes(gzip.compress(bytes(3 * 10**6)))
    np.savez_compressed("zeros.npz", x=np.zeros((3, 1000, 1000), np.uint8), y=[0, 1, 2])
    monkeypatch.setenv("DMTL_MAX_UNPACKED", "2")
    for name in ("raw", "zeros.npz"):
        with pytest.raises(ConfigError, match="DMTL_MAX_UNPACKED"):
            load(name)


@pytest.mark.parametrize(
    ("arrays", "message"),
    [
        ({"y": LABELS[:5]}, r"60 images, and an array 'y' of shape \(5,\)"),
        ({"y": LABELS * 0}, "1 different labels"),
        ({"x": GREY * np.nan}, "NaN or infinity in the array 'x'"),
        ({"x": GREY.reshape(60, 2, 2, 14, 14)}, "samples:"),
        ({"test": LABELS}, "other values than 0 and 1"),
    ],
)
def test_unsuitable_arrays_are_refused(arrays, message):
    np.savez("own.npz", **{"x": GREY, "y": LABELS} | arrays)
    with pytest.raises(ConfigError, match=message):
        load("own.npz")


def test_absent_sets_and_other_layouts_name_the_way_out():
    with pytest.raises(ConfigError, match=r"downloads nothing.*torchvision\.datasets\.CIFAR10\('data'"):
        load("cifar10")
    Path("photos/cat").mkdir(parents=True)
    Path("photos/cat/1.png").touch()
    Path("training.pt").touch()
    for name in ("photos", "training.pt"):
        with pytest.raises(ConfigError, match="--data samples:"):
            load(name)
    write_idx(Path("data/MNIST/raw"))
    write_cifar_10(Path("data/cifar-10-batches-py"))
    with pytest.raises(ConfigError, match="several sets of images"):
        load("data")
    with pytest.raises(ConfigError, match="is not CIFAR-10"):
        load("cifar10:data/MNIST")


@pytest.mark.parametrize("folder", ["data", "images", "mnist"])
def test_a_folder_of_tables_stays_one_beside_images_and_under_their_names(folder):
    write_idx(Path(folder, "MNIST/raw"))
    Path(folder, "north.csv").write_text("a,y\n1,2\n")
    assert dmtl.Config(data=folder).data["name"] == "file"


def test_arrays_may_name_tasks_and_classes():
    names = np.array(["cat", "dog", "ant"])[LABELS]
    np.savez("own.npz", x=COLOUR.reshape(60, 32, 32, 3), y=names, task=np.repeat(["site 10", "site 2"], 30))
    pool = load("own.npz")
    assert [pool.kinds[int(label)] for label in pool.y] == names.tolist()
    assert (pool.labels, pool.task[0], pool.image_shape) == (("site 2", "site 10"), 1, (32, 32, 3))


@pytest.mark.parametrize("standardise", ["auto", "own", "none"])
def test_pixels_share_one_scale(standardise):
    images = GREY.copy()
    images[:, 0] //= 100
    np.savez("own.npz", x=images, y=LABELS)
    plan = dmtl.plan(dmtl.Config(data="own.npz", ranks=1, test=0, standardise=standardise))
    pixels = images.reshape(60, -1) / 255
    expected = pixels if standardise == "none" else (pixels - pixels.mean(0)) / np.sqrt(pixels.var(0).mean())
    np.testing.assert_allclose(plan.dataset(0).x, expected, atol=1e-12)


@pytest.mark.parametrize("standardise", ["common", "own"])
def test_the_common_test_images_have_the_scale_of_each_rank(standardise):
    write_keras(Path("own.npz"))
    plan = dmtl.plan(dmtl.Config(data="own.npz", ranks=2, test_set="common", standardise=standardise))
    (mean, deviation), _ = plan.scaling(1)
    np.testing.assert_allclose(plan.dataset(1).test_x, (GREY[IS_TEST].reshape(10, -1) / 255 - mean) / deviation)
    assert np.array_equal(plan.dataset(1).test_y, LABELS[IS_TEST])


def test_published_studies_read_the_same_layouts():
    write_keras(Path("mnist.npz"))
    with pytest.raises(ConfigError, match="other images or labels than MNIST: 60 rows"):
        _mnist.MNIST.prepare(Path(), Path("never.npz"))
