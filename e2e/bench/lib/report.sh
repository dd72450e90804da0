# shellcheck shell=bash
# Reports the samples of the complete cases, and decides whether the run has passed.

# Fails if there are FAILED_CASES, or unless every limit of CASES is met.
report() {
  local status=0
  print_report | tee -a "$RESULTS/report.md"
  awk -v cases="${CASES[*]}" -f "$BENCH/lib/median.awk" -f "$BENCH/lib/limits.awk" "$BENCH/limits.tsv" "$WORK/complete.tsv" |
    tee -a "$RESULTS/report.md" || status=1
  say "wrote report.md and the JSON lines to $RESULTS"
  ((status == 0)) || say "some limits were missed or have no value; see the last table"
  ((${#FAILED_CASES[@]} == 0)) || { say "these cases failed: ${FAILED_CASES[*]}; their errors are above the tables"; status=1; }
  return "$status"
}

print_report() {
  [[ ! -s $WORK/key-exchange ]] || echo "- **TLS of all mesh pairs:** \`$TLS13_CIPHER\` with $(<"$WORK/key-exchange")"
  report_steal_time
  sed 's/^/- **Skipped:** /' "$WORK/skipped.tsv"
  ((${#FAILED_CASES[@]} == 0)) || echo "- **Failed:** ${FAILED_CASES[*]}"
  echo
  echo "Values are medians, with the range of the rounds in parentheses. A ratio is the sidecar's value divided by the peer's."
  echo "A **tie** means that neither was ahead in every round. A dash means \"not measured.\""
  # Keys with a colon belong to the Rust program and the first reads, which have their own tables.
  print_table http '!/^(mesh|aged|l4|kv|cache|counts) |:/'
  print_table mesh '/^mesh /'
  print_table aged '/^aged /'
  print_table l4 '/^l4 /'
  print_table kv '/^kv /'
  print_table cache '/^cache /'
  print_table counts '/^counts /'
  [[ ! -f $WORK/first-reads.md ]] || cat "$WORK/first-reads.md"
  [[ ! -f $WORK/rust.md ]] || cat "$WORK/rust.md"
}

# print_table NAME CONDITION: reports the samples that match an awk condition, if there are any.
print_table() {
  awk "$2" "$WORK/complete.tsv" >"$WORK/selected.tsv"
  [[ -s $WORK/selected.tsv ]] || return 0
  awk -v json="$RESULTS/$1.jsonl" -f "$BENCH/lib/median.awk" -f "$BENCH/lib/report.awk" \
    "$BENCH/figures.tsv" "$WORK/selected.tsv"
}
