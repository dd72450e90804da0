# Builds Markdown tables and JSON lines from figures.tsv and the samples (key, program, round, value).
# Prints one table per section, and writes the JSON lines to the file `json`.
#
# A value is the median of its rounds. A ratio is the median of the per-round ratios, because the machine's speed varies
# between rounds. A peer's median stands in for any round that it lacks.

BEGIN {
  FS = "\t"
  peers = split("new=New sidecar,haproxy=HAProxy,haproxy-splice=HAProxy with splicing,nginx=nginx,nginxcache=nginx,envoy=Envoy," \
    "envoy-hedging=Envoy with hedging," \
    "valkey=Valkey,redis=Redis,floor=Floor,none=Without a cache,store=Bucket alone," \
    "baseline=Baseline,direct=Direct", peer_order, ",")
  for (p = 1; p <= peers; p++) { split(peer_order[p], pair, "="); peer_order[p] = pair[1]; title[pair[1]] = pair[2] }
}
FNR == NR {
  if (sub(/^## /, "")) heading[++sections] = $0
  else if ($0 !~ /^#/ && NF == 5) {
    key[++figures] = $1; section[$1] = sections; name[$1] = $2; unit[$1] = $3; better[$1] = $4; decimals[$1] = $5
  }
  next
}
!($1 in name) { print "bench: figures.tsv does not list " $1 >"/dev/stderr"; next }
{
  if ($2 != "ours" && !($2 in title)) { peer_order[++peers] = $2; title[$2] = $2 }
  has_column[section[$1], $2] = 1
  sample[$1, $2, ++count[$1, $2]] = $4
  of_round[$1, $2, $3] = $4
  round[$1, $2, count[$1, $2]] = $3
}
END {
  printf "" >json
  for (s = 1; s <= sections; s++) if ((s, "ours") in has_column) print_table(s)
}

function print_table(s,    i, rule) {
  printf "\n### %s\n\n| Measurement | Sidecar |", heading[s]
  for (i = 1; i <= peers; i++) if ((s, peer_order[i]) in has_column) { printf " %s |", title[peer_order[i]]; rule = rule "---|" }
  print "\n|---|---|" rule
  for (i = 1; i <= figures; i++) if (section[key[i]] == s && (key[i], "ours") in count) print_row(key[i])
}

function print_row(k,    i, peer, compared) {
  ours = median_of(k, "ours"); ours_min = low; ours_max = high
  printf "| %s | %s |", name[k], quantity(k, ours, ours_min, ours_max)
  for (i = 1; i <= peers; i++) {
    peer = peer_order[i]
    if ((k, peer) in count) { printf " %s |", compare_with_peer(k, peer); compared = 1 }
    else if ((section[k], peer) in has_column) printf " – |"
  }
  print ""
  if (!compared) write_json(k, "")
}

# Returns the peer's cell. The result is a tie unless the same program is ahead in every round.
function compare_with_peer(k, peer,    theirs, least, most, rounds, i, r, a, b, n, ratios, ratio, above, below, is_tie, text, fields) {
  theirs = median_of(k, peer); least = low; most = high
  rounds = count[k, "ours"]
  for (i = 1; i <= rounds; i++) {
    r = round[k, "ours", i]
    a = sample[k, "ours", i] + 0
    b = (k, peer, r) in of_round ? of_round[k, peer, r] + 0 : theirs
    above += (a > b)
    below += (a < b)
    if (a >= 0 && b > 0) ratios[++n] = a / b
  }
  is_tie = (above < rounds && below < rounds) || number(ours, decimals[k]) == number(theirs, decimals[k])
  # A count can be zero, and noise can make an added latency negative. Neither leaves a ratio worth printing.
  if (n == rounds) { ratio = median(ratios, n); text = "ratio " spread(ratio, low, high, 2, "") }
  else ratio = low = high = theirs > 0 ? ours / theirs : 0
  if (n == rounds && low < 1.005 && high >= 0.995) is_tie = 1
  if (is_tie) text = text (text == "" ? "" : ", ") "**tie**"
  fields = peer_fields(peer, theirs, least, most, ratio, low, high) ",\"tie\":" (is_tie ? "true" : "false")
  write_json(k, fields)
  return quantity(k, theirs, least, most) (text == "" ? "" : "<br>" text)
}

function peer_fields(peer, value, least, most, ratio, ratio_min, ratio_max) {
  return sprintf(",\"peer\":\"%s\",\"peer_value\":%.4f,\"peer_min\":%.4f,\"peer_max\":%.4f", peer, value, least, most) \
    sprintf(",\"ratio\":%.4f,\"ratio_min\":%.4f,\"ratio_max\":%.4f", ratio, ratio_min, ratio_max)
}

function write_json(k, fields) {
  printf "{\"name\":\"%s\",\"unit\":\"%s\",\"better\":\"%s\"", name[k], unit[k], better[k] >json
  printf ",\"ours\":%.4f,\"ours_min\":%.4f,\"ours_max\":%.4f,\"rounds\":%d%s}\n", ours, ours_min, ours_max, count[k, "ours"], fields >json
}

function quantity(k, middle, least, most) { return spread(middle, least, most, decimals[k], suffix(k)) }

function suffix(k) {
  if (unit[k] == "-" || unit[k] == "x") return ""
  return unit[k] == "us" ? " µs" : unit[k] == "1/s" ? "/s" : unit[k] == "%" ? "%" : " " unit[k]
}

function spread(middle, least, most, places, unit_text,    text) {
  text = number(middle, places) unit_text
  if (number(least, places) == number(most, places)) return text
  return text " (" number(least, places) (least < 0 ? " to " : "–") number(most, places) ")"
}

# Formats a number with thousands separators.
function number(value, places,    text) {
  text = sprintf("%." places "f", value)
  while (match(text, /^-?[0-9][0-9][0-9][0-9]+/)) text = substr(text, 1, RLENGTH - 3) "," substr(text, RLENGTH - 2)
  return text
}

function median_of(k, program,    values, i) {
  for (i = 1; i <= count[k, program]; i++) values[i] = sample[k, program, i]
  return median(values, count[k, program])
}
