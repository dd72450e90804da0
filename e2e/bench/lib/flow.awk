# Prints a line in `format` for each measurement in the samples (measurement, program, round, value) of `row`.
# Values and ratios are medians, as in report.awk.

BEGIN { FS = "\t" }
{
  if (!($1 in rounds)) order[++measurements] = $1
  rounds[$1] = $3
  sample[$1, $2, $3] = $4
}
END {
  for (m = 1; m <= measurements; m++) {
    k = order[m]
    printf format, (m == 1 ? row : ""), k, value_of(k, "ours"), value_of(k, "baseline"), value_of(k, "direct"),
      ratio_to(k, "baseline"), ratio_to(k, "direct")
  }
}

function value_of(k, program,    r, values) {
  if (!((k, program, 1) in sample)) return "-"
  for (r = 1; r <= rounds[k]; r++) values[r] = sample[k, program, r]
  return sprintf("%.1f", median(values, rounds[k]))
}

function ratio_to(k, program,    r, ratios, text) {
  for (r = 1; r <= rounds[k]; r++) {
    if (!((k, program, r) in sample) || sample[k, program, r] == 0) return "-"
    ratios[r] = sample[k, "ours", r] / sample[k, program, r]
  }
  text = sprintf("%.2f", median(ratios, rounds[k]))
  return rounds[k] == 1 ? text : sprintf("%s (%.2f-%.2f)", text, low, high)
}
