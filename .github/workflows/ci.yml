name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  debian:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: buildpack-deps:bookworm  # The instruction budgets were recorded on Debian 12.
      options: --init --privileged  # Some tests mount file systems and create namespaces.
    steps:
      - uses: actions/checkout@v6
        with: {fetch-depth: 0, persist-credentials: false}
      - run: chown -R root .  # Git refuses to read another user's repository.
      - run: .ci/run

  python:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]  # This must include the version in deploy/docker/Dockerfile.
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make test test-deferred
      - name: Run the smoke tests on the compiled build
        if: ${{ !cancelled() }}
        run: make build test-smoke

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.13"}
      - run: make --keep-going types-macos test-smoke test-unit test-deferred
      - name: Run local clusters and the admin tools
        if: ${{ !cancelled() }}
        run: .venv/bin/pytest tests/cluster/test_macos.py
      - name: Start the cluster of `make run`
        if: ${{ !cancelled() }}
        run: echo PING | make run | grep PONG
      - name: Run the smoke tests on the compiled build
        if: ${{ !cancelled() }}
        run: make build test-smoke

  manual:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - run: make docs
      - uses: actions/upload-artifact@v6
        with: {name: manual, path: build/manual}
