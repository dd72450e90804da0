# shellcheck shell=bash
# The first reads of real S3 clients. ../first-reads/README.md describes them.

# measure_first_reads CLIENTS: the program prints its own table, and records the ratios that have limits.
measure_first_reads() {
  say "first reads of the $1 clients"
  printf '\n### First reads: %s clients\n\nTime, requests and bytes are ratios to direct reads.\n\n' "$1" >>"$WORK/first-reads.md"
  # In the background, so that an interrupt stops it at once.
  TMPDIR=$WORK "${ON_HOST[@]}" "$BENCH/first-reads/run" --sidecar "$SIDECAR" --clients "$1" --targets all --rounds "$ROUNDS" \
    --samples "$WORK/samples.tsv" --json "$WORK/first-reads.jsonl" >>"$WORK/first-reads.md" &
  PID["first-reads"]=$!
  wait "${PID[first-reads]}"
  cp "$WORK/first-reads.jsonl" "$RESULTS"
}
