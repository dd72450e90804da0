# Sorts the values and returns their median. Also sets `low` and `high`.
function median(values, n,    i, j, value) {
  for (i = 2; i <= n; i++) {
    value = values[i] + 0
    for (j = i - 1; j >= 1 && values[j] + 0 > value; j--) values[j + 1] = values[j]
    values[j + 1] = value
  }
  low = values[1] + 0
  high = values[n] + 0
  return n % 2 ? values[(n + 1) / 2] + 0 : (values[n / 2] + values[n / 2 + 1]) / 2
}
