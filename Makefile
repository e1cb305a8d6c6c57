# make           print this list
# make quick     install into .venv, lint, and test the core; about a minute
# make test      try every method and transport, on real MPI ranks too; PyTorch only if it is installed
# make test-long run the longer tests, which CI runs as well
# make test-release run the further cases that CI leaves out; TESTS=tests/peer runs those of one folder
# make test-slow run the slow tests, which a scheduled job runs
# make test-all  run all four
# make test-gpu  run the tests that need a GPU, with PyTorch; the other targets skip them without one
# make accuracy  rewrite the table of errors that the longer tests hold; ROWS=gossip rewrites some rows
# make durations measure the tests, and renew the list of the longer ones; only for a release
# make test-mpis run the tests of real ranks with MPICH, Intel MPI, Open MPI 4.1 and the lowest versions
# make matrix    run './run_mpi.sh' and 'make test' in minimal Debian and with the oldest and newest Python
# make check     run the linter, the formatter and the type checker, as CI does
# make format    apply the linter's and the formatter's changes
# make docs      build the documentation site into build/site
# make dist      build wheel and source archive, and try the wheel in an empty environment
# make release   store what this version's docs show and what its runs write, for the tests to hold
# make bench     compare a round with bare MPI
# make benchmarks measure the main tables, and renew their pages and the READMEs; PAGE=speed measures one page
# make clean     delete .venv, build results and caches
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
PYTEST := $(BIN)/python -m pytest --numprocesses auto --dist worksteal --durations=20
TIERS := not long and not release and not slow
QUICK_TESTS := tests/core tests/settings tests/planner tests/test_layers.py tests/runtime/test_node_batches.py
unexport PYTHONDONTWRITEBYTECODE # with it each rank of each test would compile all modules

.PHONY: help setup quick test test-long test-release test-slow test-all test-gpu accuracy durations test-mpis matrix check format docs dist release bench benchmarks clean

help:
	@sed -n 's/^# //p' Makefile

setup:
	@PYTHON=$(PYTHON) ./run_mpi.sh --setup dev

quick: setup
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(PYTEST) -q -m "not mpi and not long and not slow" $(QUICK_TESTS)

test: setup
	$(PYTEST) -m "$(TIERS)" $(if $(HALF),--half=$(HALF)) $(if $(PASSED),--passed=$(PASSED))

test-long: setup
	$(PYTEST) -m "long and not release and not slow"

test-release: setup
	$(PYTEST) -m "release and not slow" $(TESTS)

## Slow MPI jobs need gigabytes of memory or a Slurm cluster, so they run one at a time.
test-slow: setup
	$(PYTEST) -m "slow and not mpi"
	$(BIN)/python -m pytest -m "slow and mpi"

test-all: test test-long test-release test-slow

test-gpu: setup
	$(BIN)/python -c 'import torch; print(torch.cuda.get_device_name())'
	$(BIN)/python -m pytest -m gpu tests/devices

accuracy: setup
	OPENBLAS_NUM_THREADS=1 $(BIN)/python -m tests.support.accuracy $(ROWS)

durations: setup
	rm -f build/durations.json
	$(PYTEST) -m "not slow" --store-durations
	$(BIN)/python -m tests.support.tiers

test-mpis: setup
	.ci/mpis $(MPIS)

matrix:
	.ci/matrix $(SYSTEMS)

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

## The steps of a release:
## 1. Choose the number by the rules of Semantic Versioning. Set `__version__` in
##    `dmtl/__init__.py`, its only place, and name the release in CHANGELOG.md.
## 2. `make release` stores the names of its docs and small runs in `tests/releases/`. The tests then demand stored
##    results of its new screens and attacks. `python -m tests.support.leaderboard` adds them to the leaderboard, and
##    `python -m benchmarks.runner screens --changed` to the ranking, whose `CANDIDATES` tune a screen's scale.
##    `make durations` renews `tests/long.txt`. Commit all this. `make test-all` and `make matrix` pass.
## 3. `make docs` passes. Read the pages that have changed in a browser.
## 4. `make dist` builds the wheel and the source archive, checks both, and runs the wheel in an empty environment.
## 5. Tag the commit `vVERSION` and push the tag.
## 6. Upload `dist/` with `twine upload dist/*`, first to TestPyPI. Before the first release, add the address of the
##    repository to `[project.urls]`: the links of the README are relative.
## 7. `python tests/tools/installed_manual.py WHEEL` follows the README, Start and the tutorials in an empty
##    environment.
release: setup
	$(BIN)/python tests/releases/documented.py
	$(BIN)/python tests/releases/store.py $$($(BIN)/python -c 'import dmtl; print(dmtl.__version__)')

bench: setup
	$(BIN)/python benchmarks/speed/round_cost.py

benchmarks: setup build/disropt
	$(BIN)/python -m benchmarks.runner $(PAGE)

## DISROPT is only compared with, so it stays out of the environment.
build/disropt: | setup
	$(BIN)/python -m pip install --quiet --no-deps --target $@ disropt==0.1.9 autograd cvxopt dill

## The same holds for ByzFL, which also needs PyTorch.
build/byzfl: | setup
	$(BIN)/python -m pip install --quiet --no-deps --target $@ byzfl==0.0.11 seaborn

clean:
	rm -rf $(VENV) build dist .mypy_cache .pytest_cache .ruff_cache
