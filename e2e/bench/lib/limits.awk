# Checks the samples (key, program, round, value) against the rows of limits.tsv that belong to the list `cases`.
# Prints a Markdown table, and fails if a limit is missed or has no value.

BEGIN { FS = "\t" }
FNR == NR {
  if (/^#/) next
  if (NF != 7 || $4 !~ /^at (most|least)$/ || !is_number($5) || !is_number($6)) {
    print "bench: line " FNR " of limits.tsv lacks the columns that its header describes" >"/dev/stderr"
    has_failed = 1
  } else if ($5 != $6 && ($4 == "at most" ? $5 >= 1.15 * $6 : $5 <= 0.85 * $6)) {
    print "bench: line " FNR " of limits.tsv would miss a regression of 15%; tighten it, or limit a count instead" >"/dev/stderr"
    has_failed = 1
  } else if (index(" " cases " ", " " $1 " ")) limit[++limits] = $0
  next
}
{
  sample[$1, $2, $3] = $4
  if ($2 == "ours") round[$1, ++rounds[$1]] = $3
}
END {
  if (limits) print "\n### Limits\n\n| Case | Measurement | Result | Limit | Met |\n|---|---|---|---|---|"
  for (l = 1; l <= limits; l++) {
    split(limit[l], column)
    check(column[1], column[2], column[3], column[4], column[5], column[7])
  }
  exit has_failed
}

function check(name, key, divisor, direction, bound, label,    values, value, result, is_met) {
  result = "no value"
  if (collect(key, divisor, values)) {
    value = median(values, rounds[key])
    result = sprintf("%.2f", value) (low < high ? sprintf(" (%.2f–%.2f)", low, high) : "")
    is_met = direction == "at most" ? value <= bound + 0 : value >= bound + 0
  }
  printf "| %s | %s | %s | %s %s | %s |\n", name, label, result, direction, bound, is_met ? "yes" : "**no**"
  if (!is_met) has_failed = 1
}

# Fills `values` with the result of each round. Returns 0 unless every round has one.
function collect(key, divisor, values,    i, r, ours, theirs) {
  for (i = 1; i <= rounds[key]; i++) {
    r = round[key, i]
    ours = sample[key, "ours", r]
    theirs = divisor == "-" ? 1 : (divisor in rounds) ? sample[divisor, "ours", r] : sample[key, divisor, r]
    if (!is_number(ours) || !is_number(theirs) || theirs + 0 <= 0) return 0
    values[i] = ours / theirs
  }
  return rounds[key]
}

# A failed calculation leaves an empty sample, which awk would take for zero.
function is_number(text) { return text ~ /^-?[0-9]+(\.[0-9]+)?(e[-+]?[0-9]+)?$/ }
