# shellcheck shell=bash
# Paths, names and logging shared by all cluster scripts. Only results, such as a path, go to stdout. Messages
# go to stderr.
#
# The demo and the kind provider also run on macOS, which has BSD tools and Bash 3.2. That version lacks `mapfile`,
# associative arrays and `{fd}>`, and treats "${empty_array[@]}" as an unset variable.

HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
REPO=$(cd "$HERE/../.." && pwd)
CACHE=${SIDECAR_CACHE:-$HOME/.cache/sidecar-operator}
# Two clusters can run side by side in separate network namespaces; see `apart`.
RUN_DIR=$CACHE/cluster/${SIDECAR_CLUSTER:-run}
IMAGES=${CARGO_TARGET_DIR:-$REPO/target}/images
KIND_CLUSTER=sidecar-operator

export DEBIAN_FRONTEND=noninteractive

say() { echo "cluster: $*" >&2; }

# die MESSAGE [REMEDY]
die() {
  say "$1"
  [[ -z ${2:-} ]] || say "$2"
  exit 1
}

have() { command -v "$1" >/dev/null 2>&1; }

is_linux() { [[ $(uname -s) == Linux ]]; }

host_architecture() { uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/'; }

# Prints a hash of the standard input.
hash_input() { if have sha256sum; then sha256sum; else shasum -a 256; fi | cut -c1-32; }

# succeeds_within SECONDS COMMAND...: discards the output. macOS has no `timeout`.
succeeds_within() {
  local deadline=$((SECONDS + $1)) pid
  shift
  "$@" &
  pid=$!
  while kill -0 "$pid"; do
    ((SECONDS < deadline)) || kill -KILL "$pid"
    sleep 0.05
  done
  wait "$pid"
} >/dev/null 2>&1

# await SECONDS DESCRIPTION COMMAND...: retries COMMAND until it succeeds or times out, logging progress every
# ten seconds.
await() {
  local timeout=$1 description=$2 start=$SECONDS next_report=10
  shift 2
  until "$@" >/dev/null 2>&1; do
    if ((SECONDS - start >= timeout)); then
      say "timed out after $timeout s waiting for $description"
      return 1
    fi
    if ((SECONDS - start >= next_report)); then
      say "waiting for $description, $((SECONDS - start)) s"
      next_report=$((next_report + 10))
    fi
    sleep 0.2
  done
}

# Serializes up, down and control, which all modify the same cluster. The lock is file descriptor 9.
take_lock() {
  # macOS has no flock. It runs only the demo, whose steps do not overlap.
  is_linux || return 0
  mkdir -p "$CACHE/cluster"
  exec 9>"$RUN_DIR.lock"
  flock -n 9 || {
    say "waiting for another cluster script to finish"
    flock -w 1800 9 || die "timed out after 30 minutes waiting for another cluster script"
  }
}

# is_static BINARY: succeeds if BINARY is statically linked, so that it runs in an image without libraries.
is_static() {
  [[ -x $1 && $(ldd "$1" 2>/dev/null) != *'=>'* ]]
}
