# shellcheck shell=bash
# Runs the benchmarks in src/. Each has a fixed number of rounds, and writes its own table and JSON lines.

# The arguments of `bench` for each case.
declare -A RUST_CASES=(
  ["kv-identity"]=identity
  ["webhook"]=webhook
  ["operator"]=scale
  ["operator-lookups"]="scale --lookups"
  ["counts-operator"]="scale --instructions"
  ["watches"]=watches
)

# measure_in_rust CASE
measure_in_rust() {
  local arguments
  read -ra arguments <<<"${RUST_CASES[$1]}"
  say "$1"
  ulimit -n "$(ulimit -Hn)"
  # In the background, so that an interrupt stops it at once.
  BENCH_SAMPLES=$WORK/samples.tsv TMPDIR=$WORK "${ON_HOST[@]}" "${SIDECAR%/*}/bench" "${arguments[@]}" >>"$WORK/rust.md" &
  PID["bench"]=$!
  wait "${PID[bench]}"
}
