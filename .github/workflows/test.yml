name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call: # the release waits for these tests

permissions:
  contents: read

jobs:
  check:
    name: make lint test, Python ${{ matrix.python }}, ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
        runner: [ubuntu-24.04]
        include:
          - {python: "3.11", runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # tests run earlier releases
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - if: matrix.python == '3.15'
        run: sudo apt-get update -qq && sudo apt-get install -y -qq libleveldb-dev
      - run: make lint test

  macos:
    runs-on: macos-15
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make demo .venv/.installed
      - run: .venv/bin/pytest tests/system/platforms/test_macos.py

  windows:
    runs-on: windows-2025
    timeout-minutes: 20
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/tools/kube/etcd-tools/go.mod
          cache: false
      - run: python -m pip install .
      - name: Use the tools with etcd, because members need WSL
        run: |
          go -C tests/tools/kube/etcd-tools build -o "$RUNNER_TEMP/etcd.exe" go.etcd.io/etcd/server/v3
          cd "$RUNNER_TEMP"
          ./etcd.exe > etcd.log 2>&1 &
          python "$GITHUB_WORKSPACE/tests/system/platforms/tour.py" 127.0.0.1:2379 etcd

  all:
    name: .ci/run
    runs-on: ubuntu-24.04
    timeout-minutes: 180 # a runner has no caches, so it builds Kubernetes too
    # .ci/run needs root on Debian. The test cluster creates network namespaces, and its overlay mounts can't be nested in the container's.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/tmp, /var/tmp, /var/lib/containers] # tests in /tmp need RWF_NOWAIT, which an overlay refuses
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # tests run earlier releases
      # The runner's user owns the checkout. Tests also clone it, and for that git doesn't accept the folder's own name here.
      - run: |
          git config --system --add safe.directory '*'
          apt-get update -qq
          apt-get install -y -qq python3-venv python3-dev
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/run
