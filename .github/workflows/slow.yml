# The tests that are too slow for each commit.
name: Slow tests
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 300
    container:
      image: python:3.11-bookworm
      options: --privileged # tests make network namespaces
    env:
      CI: "1"
      PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu
    steps:
      - uses: actions/checkout@v4
      - run: .ci/packages slurm-wlm munge iproute2
      - run: make setup && .venv/bin/pip install 'torch==2.13.0+cpu' --editable '.[dev-torch]'
      - run: make --keep-going test-release test-slow
