"""Numeric environment variables are read alike, and nonsense is refused in one sentence."""

from math import inf

import pytest

from dmtl.core.errors import ConfigError
from dmtl.inputs.files import LIMITS, NODES
from dmtl.inputs.variables import read_start_limit
from dmtl.mpi.local_job import share_cores
from dmtl.mpi.stalls import watch_for_stall
from tests.support.commands import dmtl


@pytest.mark.parametrize("text", ["10m", "nan", "-1", "0"])
@pytest.mark.parametrize("name", ["DMTL_THREADS", "DMTL_START_LIMIT"])
def test_commands_and_programs_refuse_nonsense(name, text, monkeypatch):
    monkeypatch.setenv(name, text)
    done = dmtl("list")
    assert (done.code, done.stderr.count("\n")) == (2, 1)
    assert done.stderr.startswith(f"dmtl: error: {name} is {text!r}. Give ")
    with pytest.raises(ConfigError, match=name), watch_for_stall(is_mpi_init=True):
        share_cores(2)


@pytest.mark.parametrize("text", ["8G", "nan", "-1", "inf"])
def test_a_limit_is_a_finite_number_that_is_not_negative(text, monkeypatch):
    for limit in LIMITS:
        monkeypatch.setenv(limit.variable, text)
        with pytest.raises(ConfigError, match=f"^{limit.variable} is '{text}'"):
            limit.check("file", 0)


def test_numbers_may_have_exponents_and_empty_variables_are_unset(monkeypatch):
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    for text, numbers in (("1e1", (10, 10, "10")), ("", (NODES.default, inf, "1"))):
        for name in (NODES.variable, "DMTL_START_LIMIT", "DMTL_THREADS"):
            monkeypatch.setenv(name, text)
        assert (NODES.maximum, read_start_limit(inf), share_cores(10**6)["OMP_NUM_THREADS"]) == numbers
