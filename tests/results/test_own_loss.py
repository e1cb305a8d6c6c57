"""A run with a loss of the user's own predicts, without consent if that code is provably the user's."""

from __future__ import annotations

import hmac
import importlib
import pickle
import shutil
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import dmtl as package
from dmtl.inputs import places
from dmtl.settings.stored_code import is_own_code
from tests.contracts.test_received_runs import forge_models
from tests.support.commands import dmtl

SQUARES = """
import numpy as np

class Squares:
    def __init__(self, data):
        self.data = data
        self.dim = data.x.shape[1] + 1

    def loss(self, w, rng=None):
        return float(np.mean((self.data.x @ w[:-1] + w[-1] - self.data.y) ** 2) / 2)

    def grad(self, w, rng=None):
        residual = (self.data.x @ w[:-1] + w[-1] - self.data.y) / len(self.data.y)
        return np.append(residual @ self.data.x, residual.sum())

    def evaluate(self, w):
        return {}
"""
PREDICTIONS = """
    def predictions(self, w):
        return self.data.test_x @ w[:-1] + w[-1]
"""
ROWS = np.array([[1.0], [3.0]])


def forget():
    """Make this process like a new one, which has not imported the loss."""
    places._load_file.cache_clear()
    importlib.invalidate_caches()
    for name in [name for name in sys.modules if "my_squares" in name]:
        del sys.modules[name]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    folder = tmp_path / "project"
    folder.mkdir()
    monkeypatch.chdir(folder)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "home"))
    monkeypatch.setattr(sys, "path", [*sys.path])
    x = np.random.default_rng(0).uniform(0, 4, 60)
    pd.DataFrame({"site": np.repeat([*"abc"], 20), "x": x, "y": 500 + 20 * x}).to_csv("rows.csv", index=False)
    Path("my_squares.py").write_text(SQUARES + PREDICTIONS)
    yield folder
    forget()


def train(loss="my_squares.py:Squares", *flags):
    words = "run --data rows.csv --target y --task site --algorithm laplacian:step_size=0.3 --rounds 100 --out run"
    done = dmtl(*words.split(), "--loss", loss, *flags)
    assert done.code == 0, done.stderr
    forget()
    return Path("run").absolute()


def check_predictions(run):
    np.testing.assert_allclose(run.predict(ROWS, "a"), [520, 560], rtol=1e-4)


def check_refusal(folder):
    with pytest.raises(package.ConfigError, match="trust_code=True"):
        package.load(folder).predict(ROWS, "a")


def sign_as_format_10(folder):
    text = (folder / "config.toml").read_text().partition("# started in")[0]
    key = Path("../home/dmtl/key").read_bytes()
    signature = hmac.digest(key, f"{Path.cwd()}\0{text}".encode(), "sha256").hex()
    (folder / "config.toml").write_text(f"{text}# signature: {signature}\n")


@pytest.mark.parametrize(
    ("method", "message"),
    [("", r"Squares cannot predict.*predictions\(w\)"), (PREDICTIONS.replace("w[:-1]", "w[:-1, None]"), r"\(2, 1\)")],
)
def test_a_loss_that_cannot_predict_is_told_what_to_add(method, message):
    Path("my_squares.py").write_text(SQUARES + method)
    folder = train()
    with pytest.raises(package.ConfigError, match=message):
        package.load(folder).predict(ROWS, "a")
    Path("my_squares.py").write_text(SQUARES + PREDICTIONS)
    forget()
    check_predictions(package.load(folder))


@pytest.mark.parametrize("is_earlier", [False, True])
def test_an_own_run_predicts_from_any_folder_in_which_its_path_means_the_same(project, monkeypatch, is_earlier):
    folder = train(f"{project}/my_squares.py:Squares")
    if is_earlier:
        sign_as_format_10(folder)
    monkeypatch.chdir(project.parent)
    check_predictions(package.load(folder))


@pytest.mark.parametrize("loss", ["my_squares.py:Squares", "code_of.my_squares:Squares"])
def test_an_own_run_that_comes_back_with_other_code_beside_it_needs_consent(project, monkeypatch, loss):
    Path("code_of").mkdir()
    shutil.copy("my_squares.py", "code_of")
    monkeypatch.delitem(sys.modules, "code_of", raising=False)
    check_predictions(package.load(train(loss)))
    forget()
    sys.modules.pop("code_of", None)
    sys.path[:] = [entry for entry in sys.path if entry != str(project)]
    monkeypatch.chdir(shutil.copytree(project, project.parent / "returned"))
    check_refusal("run")


def test_a_signature_does_not_cover_other_code_in_the_models():
    shutil.copy("my_squares.py", "my_squares_2.py")
    folder = train("my_squares.py:Squares", "--name", "my_squares_2.py:Squares")
    forge_models(folder, task={"name": "my_squares_2.py:Squares"})
    check_refusal(folder)


def test_a_signature_does_not_cover_code_inside_the_run_folder():
    Path("run").mkdir()
    shutil.move("my_squares.py", "run")
    check_refusal(train("run/my_squares.py:Squares", "--overwrite"))


def test_code_that_the_program_has_imported_needs_no_signature(project):
    folder = train()
    shutil.rmtree("../home")
    check_refusal(folder)
    sys.path.append(str(project))
    importlib.import_module("my_squares")
    check_predictions(package.load(folder))


def test_a_class_of_the_program_predicts(monkeypatch):
    folder = train()
    namespace = {"__name__": "__main__"}
    exec(SQUARES + PREDICTIONS, namespace)
    monkeypatch.setattr(sys.modules["__main__"], "Squares", namespace["Squares"], raising=False)
    forge_models(folder, task={"name": "__main__:Squares"})
    check_predictions(package.load(folder))


@pytest.mark.parametrize("import_path", ["os:getcwd", "subprocess:Popen", "pytest:main", "dmtl.__main__:main"])
def test_functions_of_imported_libraries_are_not_the_users(import_path):
    assert not is_own_code(import_path, Path("run/config.toml"))


def test_the_pickle_of_an_own_run_needs_neither_folder_nor_key():
    content = pickle.dumps(package.load(train()))
    shutil.rmtree("run")
    shutil.rmtree("../home")
    check_predictions(pickle.loads(content))
