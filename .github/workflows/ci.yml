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
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --privileged # tests make network namespaces
    env:
      CI: "1"
      PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu
    steps:
      - uses: actions/checkout@v4
      - run: .ci/run
      - run: make docs
      - uses: actions/upload-artifact@v4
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
        python: ["3.12", "3.13"] # the first job has the oldest and the newest
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --privileged # tests make network namespaces
    env:
      CI: "1"
    steps:
      - uses: actions/checkout@v4
      - run: make test
