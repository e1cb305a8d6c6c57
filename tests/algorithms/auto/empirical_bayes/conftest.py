import pytest

from dmtl.algorithms.auto.empirical_bayes.method import EmpiricalBayes


@pytest.fixture
def exact_messages(monkeypatch):
    """Send doubles, for tests of identities that hold only up to the rounding of messages."""
    monkeypatch.setattr(EmpiricalBayes, "_choose_encoding", lambda self, task: None)
