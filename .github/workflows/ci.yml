# The same as .ci/run, in a container in which it may install what the tests use.
name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"]
        part: [short]
        include: # The long tests need only one version of Python.
          - { python: "3.11", part: long 1 }
          - { python: "3.11", part: long 2 }
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --privileged # tests make network namespaces
    env:
      CI: "1"
      PYTHON: python3 # that of the image, also where the system has the same minor version
      PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu
    steps:
      - uses: actions/checkout@v4
      - run: echo "WEEK=$(date +%G-%V)" >> "$GITHUB_ENV" # so that new releases of the dependencies are tested
      - uses: actions/cache@v4
        with:
          path: ~/.cache/pip # and not .venv, because the first tests run without the frameworks
          key: pip-${{ matrix.python }}-${{ env.WEEK }}-${{ hashFiles('pyproject.toml', '.ci/run') }}
      - uses: actions/cache@v4
        if: matrix.part == 'short'
        with:
          path: .mypy_cache
          key: mypy-${{ matrix.python }}-${{ github.sha }}
          restore-keys: mypy-${{ matrix.python }}-
      - run: .ci/run ${{ matrix.part }}
      - run: make docs
        if: matrix.part == 'short'
      - uses: actions/upload-artifact@v4
        if: matrix.part == 'short'
        with:
          name: site-${{ matrix.python }}
          path: build/site
  environments:
    runs-on: ubuntu-latest
    timeout-minutes: 40
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.13"]
        environment: [lowest, mpich]
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --privileged # tests make network namespaces
    env:
      CI: "1"
    steps:
      - uses: actions/checkout@v4
      - run: make test-mpis MPIS=${{ matrix.environment }}
  pythons:
    runs-on: ubuntu-latest
    timeout-minutes: 40
    strategy:
      fail-fast: false
      matrix:
        python: ["3.12", "3.13", "3.15"] # the first job has the oldest, and the newest for which all wheels exist
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --privileged # tests make network namespaces
    env:
      CI: "1"
    steps:
      - uses: actions/checkout@v4
      - run: echo "WEEK=$(date +%G-%V)" >> "$GITHUB_ENV" # so that new releases of the dependencies are tested
      - uses: actions/cache@v4
        with:
          path: .venv
          key: venv-${{ github.job }}-${{ matrix.python }}-${{ env.WEEK }}-${{ hashFiles('pyproject.toml', '.ci/run') }}
      - run: make test
      - run: test ! -s .venv/left-out.txt # the packages without wheels, whose tests were skipped
        if: matrix.python != '3.15'
