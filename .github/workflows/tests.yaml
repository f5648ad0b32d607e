# Runs the suites of `make test-all` in parallel. This workflow has never run: actionlint has checked it.
name: tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1" # for the newest dependencies, which change without a commit

permissions:
  contents: read

concurrency:
  group: tests-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  PYTHON: python # the one from setup-python, not the system's

jobs:
  light:
    name: make ${{ matrix.target }}, ${{ matrix.os }}, Python ${{ matrix.python }}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 40
    strategy:
      fail-fast: false
      matrix:
        target: [lint, test, test-slow]
        os: [ubuntu-24.04]
        python: ["3.14", "3.15"]
        include:
          - {target: test-long, os: ubuntu-24.04, python: "3.14"}
          - {target: test, os: macos-15, python: "3.14"}
          - {target: test-slow, os: macos-15, python: "3.14"}
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false} # tests take earlier releases from the history
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: .ci/leaves-nothing make ${{ matrix.target }}

  versions:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # A new release of a dependency should not block a change.
    continue-on-error: ${{ matrix.target == 'test-newest' }}
    strategy:
      fail-fast: false
      matrix:
        target: [lint-elsewhere, test-lowest, test-newest]
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.target == 'test-newest' && '3.x' || '3.14' }}
      - run: .ci/leaves-nothing make ${{ matrix.target }}

  frameworks:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        target: [test-smoke, test-released, test-jobs, test-torch, test-gpu, test-adapters]
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: ./.github/actions/free-disk
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - run: .ci/leaves-nothing make ${{ matrix.target }}

  system:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        target: [test-agent, test-api, test-nodes, test-monitoring, test-slurm, test-e2e, test-pods,
                 test-torch-pods, test-cluster, test-install, test-demo, test-oldest]
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: ./.github/actions/free-disk
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: mamba-org/setup-micromamba@v2 # for Kubernetes, Helm, Apptainer and podman
      - name: Allow the user namespaces of Apptainer and podman
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/leaves-nothing make ${{ matrix.target }}
