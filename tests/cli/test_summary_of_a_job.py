"""One process speaks for a fit only if all processes must have received the same summaries."""

from types import SimpleNamespace

import pytest

import dmtl
from dmtl.cli import _fit
from dmtl.planner.checked_run import copy_plan


@pytest.mark.parametrize(
    "settings", [{}, {"link": "drop=0.2"}, {"transport": "simulated-async"}, {"time_varying": "matching"}], ids=str
)
def test_the_models_of_all_processes_are_read_if_messages_can_be_missed(settings, tmp_path, monkeypatch):
    plan = copy_plan(dmtl.plan(dmtl.load({"ranks": 4} | settings)), seat=object())
    monkeypatch.setattr(_fit, "is_summary_complete", lambda models: True)
    monkeypatch.setattr(_fit, "read_fit_record", lambda *_: None)
    monkeypatch.setattr(_fit, "summarise_models", lambda *_: "own models")
    monkeypatch.setattr(_fit, "Trained", lambda folder: SimpleNamespace(summary=lambda: "all models"))
    summary = _fit._summarise_job(SimpleNamespace(plan=plan, models={}), tmp_path)
    assert summary == ("all models" if settings else "own models")
