# shellcheck shell=bash
# Definitions shared by the release scripts. Must work with Bash 3.2, because build-binaries also runs on macOS.

REPO=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
TARGET_DIR=${CARGO_TARGET_DIR:-$REPO/target}
DIST=${DIST:-$TARGET_DIR/dist}
VERSION=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' "$REPO/Cargo.toml")
CHARTS="sidecar-operator sidecar-cache"
ALL_PLATFORMS="linux-amd64 linux-arm64 darwin-amd64 darwin-arm64 windows-amd64"

rust_target() {
  case $1 in
    linux-amd64) echo x86_64-unknown-linux-gnu ;;
    linux-arm64) echo aarch64-unknown-linux-gnu ;;
    darwin-amd64) echo x86_64-apple-darwin ;;
    darwin-arm64) echo aarch64-apple-darwin ;;
    windows-amd64) echo x86_64-pc-windows-gnu ;;
    *) die "unknown platform $1; use one of: $ALL_PLATFORMS" ;;
  esac
}

# Prints a platform's programs. The operator is also the kubectl plugin, and the sidecar runs only on Linux.
programs() { if [[ $1 == linux-* ]]; then echo operator sidecar; else echo operator; fi; }

exe_suffix() { [[ $1 != windows-* ]] || echo .exe; }

image_name() { if [[ $1 == operator ]]; then echo sidecar-operator; else echo "$1"; fi; }

# Fails unless the workspace, the charts and RELEASE_TAG, if it is set, have the same version.
check_version() {
  local chart field
  [[ ${RELEASE_TAG:-v$VERSION} == "v$VERSION" ]] ||
    die "the tag $RELEASE_TAG does not match version $VERSION in Cargo.toml; change the version or tag v$VERSION"
  for chart in $CHARTS; do
    for field in version appVersion; do
      grep -qFx "$field: $VERSION" "$REPO/charts/$chart/Chart.yaml" ||
        die "$field in charts/$chart/Chart.yaml does not match version $VERSION in Cargo.toml; change one of them"
    done
  done
}

# retry SECONDS COMMAND...: retries the command until it succeeds or the timeout expires.
retry() {
  local deadline=$((SECONDS + $1)) error
  shift
  until error=$("$@" 2>&1); do
    ((SECONDS < deadline)) || die "$*: $error"
    sleep 0.2
  done
}

log() { echo "release: $*" >&2; }

die() {
  log "$*"
  exit 1
}
