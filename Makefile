# make           print this list
# make quick     install into .venv, lint, and test the core; about a minute
# make test      run all tests but the slow ones, MPI included; those of PyTorch only if it is installed
# make test-slow run slow tests for two minutes, in an order that the commit chooses
# make test-all  run all tests, the slow ones too
# make test-mpis run the tests of real ranks with MPICH, Intel MPI, Open MPI 4.1 and the lowest versions
# make check     run the linter, the formatter and the type checker, as CI does
# make format    apply the linter's and the formatter's changes
# make docs      build the documentation site into build/site
# make dist      build wheel and source archive, and try the wheel in an empty environment
# make release   add this version to the surfaces and stored runs that tests hold
# make bench     compare a round with bare MPI
# make clean     delete .venv, build results and caches
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
QUICK_TESTS := tests/core tests/experiment tests/test_layers.py tests/runtime/test_stacks.py
SEED ?= $(shell git rev-parse HEAD 2> /dev/null)
BUDGET ?= 120
unexport PYTHONDONTWRITEBYTECODE # with it each rank of each test would compile all modules

.PHONY: help setup quick test test-slow test-all test-mpis check format docs dist release bench clean

help:
	@sed -n 's/^# //p' Makefile

setup:
	@PYTHON=$(PYTHON) ./run_mpi.sh --setup dev

quick: setup
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/python -m pytest -q -m "not mpi and not slow" --numprocesses auto --dist worksteal $(QUICK_TESTS)

test: setup
	$(BIN)/python -m pytest -m "not mpi and not slow" --numprocesses auto --dist worksteal
	$(BIN)/python -m pytest -m "mpi and not slow"

test-slow: setup
	$(BIN)/python -m pytest -m slow --shuffle=$(SEED) --time-budget=$(BUDGET) --verbose

test-all: setup
	$(BIN)/python -m pytest -m "not mpi" --numprocesses auto --dist worksteal
	$(BIN)/python -m pytest -m mpi

test-mpis: setup
	.ci/mpis $(MPIS)

check: setup
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

format: setup
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

docs: setup
	$(BIN)/python docs/site/build.py

dist:
	rm -rf dist build/tools build/bare
	$(PYTHON) -m venv build/tools
	build/tools/bin/pip install --quiet build twine
	build/tools/bin/python -m build
	build/tools/bin/twine check --strict dist/*
	$(PYTHON) -m venv build/bare
	build/bare/bin/pip install --quiet dist/*.whl
	cd build/bare && bin/dmtl run --data synthetic --topology file:star-8 --out run && bin/dmtl report run

release: setup
	version=$$($(BIN)/python -c 'import dmtl; print(dmtl.__version__)') && \
	$(BIN)/python tests/releases/surface.py $$version && \
	$(BIN)/python tests/releases/store.py $$version

bench: setup
	$(BIN)/python benchmarks/speed/round_cost.py

clean:
	rm -rf $(VENV) build dist .mypy_cache .pytest_cache .ruff_cache
