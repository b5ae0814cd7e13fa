# Runs each job of .ci/nightly/jobs.toml on its own runner. A runner has no earlier results, so it runs every step.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:
    inputs:
      release:
        description: Leave out the jobs that depend on chance or on a quiet machine
        type: boolean
        default: true

permissions:
  contents: read

jobs:
  job:
    name: ${{ matrix.job }}
    # A week of nights would use up a month's free minutes of a private repository.
    if: github.event_name != 'schedule' || vars.RUN_NIGHTLY == 'true'
    strategy:
      fail-fast: false
      matrix:
        job: >-
          ${{ fromJSON(inputs.release
          && '["simulation", "processes", "kubernetes", "packaging", "ecosystem"]'
          || '["simulation", "processes", "kubernetes", "packaging", "ecosystem", "timing", "soak"]') }}
    env:
      JOB: ${{ matrix.job }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # .ci/run needs root on Debian. The test cluster creates network namespaces, and its overlay mounts can't be nested in the container's.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --cgroupns=host
      # Tests in /tmp need RWF_NOWAIT, which an overlay refuses.
      volumes: [/tmp, /var/tmp, /var/lib/containers, "/lib/modules:/lib/modules:ro"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # tests run earlier releases
      # The runner's user owns the checkout. Tests also clone it, and for that git doesn't accept the folder's own name here.
      - run: |
          git config --system --add safe.directory '*'
          apt-get update -qq
          apt-get install -y -qq python3-venv python3-dev kmod
      - run: modprobe br_netfilter # for NetworkPolicies; the runners don't load it
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/run packages nightly
