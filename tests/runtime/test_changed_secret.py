"""A run with signed records says so if it resumes with another secret, because that loses the records in transit."""

import shutil

import pytest

from dmtl.formats.host_files import HostFiles
from tests.support.commands import dmtl
from tests.support.runs import final


@pytest.mark.parametrize("method", ["mixed-model", "empirical-bayes:sealed=true", "trace-norm:screened=true"])
def test_a_resumed_run_has_its_former_models_or_warns(method, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(HostFiles, "drop", lambda *_: None)
    monkeypatch.setenv("DMTL_SITE_SECRET", "former")
    run = "run -q --ranks 8 --topology ring --data synthetic:classes=2,features=3 --checkpoint-every 20 --out whole"
    assert dmtl(*run.split(), "--algorithm", method).code == 0
    for secret in ("former", "new"):
        shutil.copytree("whole", secret, ignore=shutil.ignore_patterns("*.tar"))
        shutil.copy(next(tmp_path.glob("whole/*.000020.tar")), secret)
        monkeypatch.setenv("DMTL_SITE_SECRET", secret)
        done = dmtl("run", "-q", "--resume", secret)
        assert (done.code, "DMTL_SITE_SECRET" in done.stderr) == (0, secret == "new"), done.stderr
    assert (final(tmp_path / "former", 0)["model.x"] == final(tmp_path / "whole", 0)["model.x"]).all()
