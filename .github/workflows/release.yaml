name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

env:
  RELEASE_TAG: ${{ github.ref_name }}

jobs:
  test:
    uses: ./.github/workflows/test.yaml

  qualify:
    uses: ./.github/workflows/qualify.yaml

  binaries:
    strategy:
      matrix:
        include:
        - {platform: linux-amd64, runner: ubuntu-24.04}
        - {platform: linux-arm64, runner: ubuntu-24.04-arm}
        - {platform: darwin-amd64, runner: macos-15}
        - {platform: darwin-arm64, runner: macos-15}
        - {platform: windows-amd64, runner: ubuntu-24.04}
    name: binaries (${{ matrix.platform }})
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: ./.github/actions/setup
      with:
        cache: false
    - name: Install the cross compiler
      if: matrix.platform == 'windows-amd64'
      run: sudo apt-get update && sudo apt-get install --yes gcc-mingw-w64-x86-64-win32
    - run: make binaries
      env:
        PLATFORMS: ${{ matrix.platform }}
    - uses: actions/upload-artifact@v4
      with:
        name: binaries-${{ matrix.platform }}
        path: target/binaries
        if-no-files-found: error

  package:
    needs: binaries
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: ./.github/actions/setup
      with:
        cache: false
    # Docker's default builder cannot write OCI archives.
    - uses: docker/setup-buildx-action@v3
    - run: sudo apt-get update && sudo apt-get install --yes busybox-static
    - uses: actions/download-artifact@v4
      with:
        pattern: binaries-*
        merge-multiple: true
        path: target/binaries
    - run: make dist BINARIES=target/binaries REGISTRY="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" SOURCE_URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
    - uses: actions/upload-artifact@v4
      with:
        name: dist
        path: target/dist

  run-plugin:
    needs: package
    strategy:
      matrix:
        include:
        - {platform: linux-amd64, runner: ubuntu-24.04, unpack: tar xzf}
        - {platform: linux-arm64, runner: ubuntu-24.04-arm, unpack: tar xzf}
        - {platform: darwin-amd64, runner: macos-15-intel, unpack: tar xzf}
        - {platform: darwin-arm64, runner: macos-15, unpack: tar xzf}
        - {platform: windows-amd64, runner: windows-2025, unpack: 7z x}
    name: run plugin (${{ matrix.platform }})
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    steps:
    - uses: actions/download-artifact@v4
      with:
        name: dist
    - shell: bash
      run: |
        ${{ matrix.unpack }} kubectl-sidecar-*-${{ matrix.platform }}.*
        ./kubectl-sidecar --version

  # Only this job can write to the repository or sign in its name.
  publish:
    needs: [test, qualify, run-plugin]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      id-token: write
      packages: write
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: ./.github/actions/setup
      with:
        cache: false
    - uses: actions/download-artifact@v4
      with:
        name: dist
        path: target/dist
    - name: Log in to the registry
      run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      env:
        TOKEN: ${{ github.token }}
    - run: make publish REGISTRY="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"
    - name: Create the GitHub release
      run: gh release create "$RELEASE_TAG" --verify-tag --generate-notes --prerelease="$PRERELEASE" target/dist/*
      env:
        GH_TOKEN: ${{ github.token }}
        PRERELEASE: ${{ contains(github.ref_name, '-') }}
