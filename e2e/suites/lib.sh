# shellcheck shell=bash disable=SC2034 # the scripts that source this file use its variables
# Shared by the suites' `run` scripts and the benchmarks' groups. Changes to the repository root.

cd -P "$(dirname "${BASH_SOURCE[0]}")/../.." || exit
BINARIES_ROOT=$(realpath -ms "${CARGO_TARGET_DIR:-target}")/$(rustc -vV | sed -n 's/^host: //p')
DEBUG=$BINARIES_ROOT/debug
RELEASE=$BINARIES_ROOT/release

API_TESTS=(apiserver chart policy_api)
# These binaries are outside e2e/suites, but need more than loopback.
SERVER_TESTS=(faults s3)

# Prints the names of the test binaries in the crates' `tests` directories that need only loopback.
list_socket_tests() {
  local file
  for file in {*,e2e/testkit,*/crates/*}/tests/{*,*/main}.rs; do
    [[ ! -f $file ]] || basename "${file%/main.rs}" .rs
  done | grep -vxFf <(printf '%s\n' "${API_TESTS[@]}" "${SERVER_TESTS[@]}")
}

# Always select the whole workspace: a different package selection changes the features and recompiles dependencies.
cargo_test() { cargo --locked test --workspace "$@"; }

# timed_test CARGO-ARGUMENT... -- TEST-ARGUMENT...: also prints each test's duration. The runner unlocks libtest's
# --report-time; setting the variable for cargo itself would rebuild dependencies.
timed_test() {
  hack/with-tools cargo --locked --config 'target."cfg(all())".runner=["env","RUSTC_BOOTSTRAP=1"]' \
    test --workspace --no-fail-fast "$@" -Zunstable-options --report-time
}

# rustc's allocator is faster with huge pages. Tests must not inherit this, because Redis reads it too.
compile() { MALLOC_CONF=${MALLOC_CONF-thp:always,metadata_thp:always} cargo --locked "$@"; }

build_debug() { compile build --workspace --bins; }

build_images() {
  build_debug
  IMAGES_BIN=$DEBUG e2e/cluster/images
}

build_release_sidecar() { cargo --locked build --release --workspace --no-default-features --bin sidecar; }

redis_python() { "$(hack/tool python-clients e2e/suites/redis/requirements.txt)" -Bu "$@"; }
