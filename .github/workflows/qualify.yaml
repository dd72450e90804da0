name: Qualify

on:
  workflow_call:

permissions:
  contents: read

env:
  FUZZ_SECONDS: 120

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - id: list
      shell: bash
      run: hack/qualify --list | jq --raw-input --raw-output --null-input '"suites=\([inputs])"' >>"$GITHUB_OUTPUT"

  # Together, the suites could exceed the six hours that one job may take.
  suite:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    name: ${{ matrix.suite }}
    runs-on: ubuntu-24.04
    timeout-minutes: 270
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
        # The upgrade tests build earlier commits.
        fetch-depth: 0
    - uses: ./.github/actions/free-space
    - uses: ./.github/actions/setup
      with:
        cache: false
    # Docker's default builder cannot write OCI archives, and its firewall drops the packets between pods.
    - name: Replace Docker with Buildah
      run: |
        sudo systemctl stop docker.socket docker.service
        sudo iptables --policy FORWARD ACCEPT
        sudo ip6tables --policy FORWARD ACCEPT
        sudo apt-get update && sudo apt-get install --yes buildah busybox-static
    - name: Allow the user namespaces that unprivileged builds need
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
    - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" prlimit --nofile=65536 make qualify
      env:
        QUALIFY: ${{ matrix.suite }}
        # Selects a node on the runner itself. Many tests cannot run on kind.
        CLUSTER_NODES: 1
    - uses: actions/upload-artifact@v4
      if: ${{ !cancelled() }}
      with:
        name: qualify-${{ matrix.suite }}
        path: target/qualify
        overwrite: true
    - name: Keep the failing inputs
      if: failure() && matrix.suite == 'fuzz'
      uses: actions/upload-artifact@v4
      with:
        name: fuzz-failures
        path: target/fuzz/found
        overwrite: true

  report:
    needs: suite
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
    - uses: actions/checkout@v5
      with:
        persist-credentials: false
    - uses: actions/download-artifact@v4
      with:
        pattern: qualify-*
        merge-multiple: true
        path: target/qualify
    - shell: bash
      run: hack/qualify --report | sed 's/^/    /' | tee --append "$GITHUB_STEP_SUMMARY"
