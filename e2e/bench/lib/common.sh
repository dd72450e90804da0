# shellcheck shell=bash
# Shared paths, logging and sample recording. Result tables go to stdout and everything else to stderr.

REPO=$(cd "$BENCH/../.." && pwd)
TARGET=${CARGO_TARGET_DIR:-$REPO/target}
RESULTS=$TARGET/bench

say() { echo "bench: $*" >&2; }

# die MESSAGE [REMEDY]
die() {
  say "$1"
  [[ -z ${2:-} ]] || say "$2"
  exit 1
}

have() { command -v "$1" >/dev/null 2>&1; }

# require_integer NAME VALUE MIN MAX: prints VALUE, or exits if it is not an integer in that range.
require_integer() {
  [[ $2 =~ ^[1-9][0-9]{0,5}$ ]] && (($2 >= $3 && $2 <= $4)) || die "$1 is '$2'" "set it to an integer from $3 to $4"
  echo "$2"
}

# Creates a working directory that the unprivileged user can read. The checkout may be in a home directory
# that this user cannot access.
create_work_dir() {
  WORK=$(mktemp -d "${TMPDIR:-/tmp}/sidecar-bench.XXXXXX")
  trap clean_up EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM HUP
  chmod 755 "$WORK"
  mkdir -p "$RESULTS"
  : >"$WORK/complete.tsv"
  : >"$WORK/skipped.tsv"
}

clean_up() {
  stop_all
  remove_namespaces
  rm -rf "$WORK"
}

# sample METRIC PROGRAM ROUND VALUE: records one measurement. For `run`, METRIC must be listed in figures.tsv.
sample() { printf '%s\t%s\t%s\t%s\n' "$@" >>"$WORK/samples.tsv"; }

# skip CASE REASON: records a skipped case, to be listed below the tables.
skip() {
  say "skipped: $1: $2"
  printf '%s: %s\n' "$@" >>"$WORK/skipped.tsv"
}

# median VALUES...: prints the median, or the upper median for an even count.
median() { printf '%s\n' "$@" | sort -g | awk '{value[NR] = $1} END {print value[int(NR / 2) + 1]}'; }

# divide A B: prints A / B with six decimal places.
divide() { awk -v a="$1" -v b="$2" 'BEGIN {if (b == 0) exit 1; printf "%.6f\n", a / b}'; }
