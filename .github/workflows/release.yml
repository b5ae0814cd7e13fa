# Builds, signs and publishes the release of a tag. .ci/release/README.md lists what the repository must have set.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch: # builds and tests everything, but publishes nothing

permissions:
  contents: read

env:
  TAG: ${{ github.event_name == 'push' && github.ref_name || '' }} # `make release` refuses a tag that is not the version
  REGISTRY: ${{ vars.REGISTRY }}
  PROJECT_URL: ${{ github.server_url }}/${{ github.repository }}
  DOWNLOAD_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}

jobs:
  settings:
    runs-on: ubuntu-24.04
    steps:
      - run: ': "${REGISTRY:?set this variable of the repository to HOST/PATH}"'

  test:
    needs: settings
    uses: ./.github/workflows/test.yml

  nightly:
    needs: settings
    uses: ./.github/workflows/nightly.yml

  # Each architecture is built on a native runner, because compiling under emulation is very slow.
  programs:
    needs: settings
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container: python:3.11-bookworm # with a newer glibc's headers, the wheels may need its symbols
    timeout-minutes: 120 # it compiles for four Pythons
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --system --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v3
      - run: make release PARTS='wheels plugin'
      - name: Run three members from each wheel
        run: |
          make .venv/.installed
          KVTEST_DIST=dist .venv/bin/pytest tests/project/distribution/test_compiled_wheels.py
      - uses: actions/upload-artifact@v6
        with:
          name: part-programs-${{ matrix.runner }}
          path: |
            dist
            !dist/SHA256SUMS

  images:
    needs: settings
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: command -v buildah || { sudo apt-get update -qq && sudo apt-get install -y -qq buildah; }
      - run: make release PARTS=images ARCHITECTURES=${{ matrix.architecture }}
      - uses: actions/upload-artifact@v6
        with:
          name: part-images-${{ matrix.architecture }}
          path: dist/*.oci.tar

  publish:
    needs: [test, nightly, programs, images]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      id-token: write # cosign signs with this workflow's identity, so there is no key to keep
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - uses: sigstore/cosign-installer@v4.1.2
      - uses: actions/download-artifact@v7
        with:
          pattern: part-*
          merge-multiple: true
          path: dist
      - run: make release-programs release PARTS='packages charts krew sboms'
      - name: Refuse a tag that has been released
        if: github.event_name == 'push'
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          released=$(gh release list --exclude-drafts --limit 1000 --json tagName --jq '.[].tagName')
          if grep -Fx "$TAG" <<< "$released"; then exit 1; fi
      - name: Log in to the registry
        if: github.event_name == 'push'
        env:
          USER_NAME: ${{ secrets.REGISTRY_USER || github.actor }}
          # The workflow's own token must not go to another registry than GitHub's.
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD || (vars.REGISTRY_IS_GITHUB == 'true' && github.token) || '' }}
        run: printenv PASSWORD | docker login --username "$USER_NAME" --password-stdin "${REGISTRY%%/*}"
      - name: Push and sign images and charts
        if: github.event_name == 'push'
        run: |
          make --silent publish OVERWRITE=1 > "$RUNNER_TEMP/pushed" # an earlier attempt may have failed to sign
          xargs -n 1 cosign sign --yes --recursive < "$RUNNER_TEMP/pushed"
      - name: Sign the checksums
        if: github.event_name == 'push'
        run: cosign sign-blob --yes --bundle dist/SHA256SUMS.bundle dist/SHA256SUMS
      - name: Publish the files
        if: github.event_name == 'push'
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$TAG" --verify-tag --notes "CHANGELOG.md lists the changes." dist/*
      - uses: actions/upload-artifact@v6
        with:
          name: pypi
          path: |
            dist/*.whl
            dist/kvcluster*.tar.gz

  # PyPI lets one workflow and environment create only one new project, so each has its own environment.
  pypi:
    needs: publish
    if: github.event_name == 'push' && vars.PUBLISH_TO_PYPI == 'true'
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        include:
          - {package: kvcluster, environment: pypi}
          - {package: kvcluster_client, environment: pypi-client}
    environment: ${{ matrix.environment }}
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: pypi
          path: both
      - run: mkdir dist && mv both/${{ matrix.package }}-* dist
      - uses: pypa/gh-action-pypi-publish@release/v1

  # A registry may keep new packages private. Nothing waits for this job, so it can be run again alone.
  pull:
    needs: publish
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - name: Pull the images and charts without a login; if this fails, make them public
        run: |
          export DOCKER_CONFIG="$RUNNER_TEMP/no-login"
          for image in kvcluster-node kvcluster-operator kvcluster-etcd; do
            docker pull "${REGISTRY%/}/$image:${TAG#v}"
          done
          for chart in kvcluster kvstore; do
            helm pull "oci://${REGISTRY%/}/charts/$chart" --version "${TAG#v}"
          done
