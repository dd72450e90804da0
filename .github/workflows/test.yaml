name: Test

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: ./.github/actions/free-space
    - uses: ./.github/actions/setup
    - run: make lint
    - run: make test

  cluster:
    name: cluster (kind)
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: ./.github/actions/free-space
    - uses: ./.github/actions/setup
    - uses: helm/kind-action@v1
      with:
        install_only: true
    - name: Install the shell of the test image
      run: sudo apt-get update && sudo apt-get install --yes busybox-static
    - run: make test-e2e

  plugin:
    name: plugin (macOS, Windows)
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: ./.github/actions/setup
    - run: sudo apt-get update && sudo apt-get install --yes gcc-mingw-w64-x86-64-win32
    - run: make check-plugin
