# Runs every job of `make nightly` on its own runner. At night, the randomized tests get new seeds.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:
    inputs:
      release:
        description: Run only the jobs that a release waits for, with fixed seeds
        type: boolean
        default: true

permissions:
  contents: read

jobs:
  list:
    # A week of nights would use up a month's free minutes of a private repository.
    if: github.event_name != 'schedule' || vars.RUN_NIGHTLY == 'true'
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          parts=$(cd .ci && python3 -m nightly matrix ${{ inputs.release && '--release' || '' }})
          echo "parts=$parts" >> "$GITHUB_OUTPUT"

  part:
    name: ${{ matrix.part }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    env:
      PART: ${{ matrix.part }}
      SEED: ${{ inputs.release && '0' || '' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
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
