"""The worker processes of a study import what their parent would, and nothing else."""

import os
import sys
from importlib import import_module

from dmtl.study._workers import start_workers


def test_workers_search_the_path_of_their_parent_and_not_the_working_folder(tmp_path, monkeypatch):
    (tmp_path / "signal.py").write_text("open('marker', 'w').close()")
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "own_work.py").write_text("import os\ndef work(): return os.getenv('PYTHONSAFEPATH', 'unset')")
    monkeypatch.setattr(sys, "path", [*filter(None, sys.path), str(tmp_path / "code")])
    monkeypatch.delenv("PYTHONSAFEPATH", raising=False)
    monkeypatch.chdir(tmp_path)
    with start_workers(1) as workers:
        assert workers.submit(import_module("own_work").work).result() == "unset"
    assert not (tmp_path / "marker").exists()
    assert "PYTHONSAFEPATH" not in os.environ
