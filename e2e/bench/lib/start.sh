# shellcheck shell=bash
# Measures startup time and binary size.

STARTUP_RUNS=30

measure_start() {
  local round
  prepare_sidecar ours
  render_config haproxy-start.cfg
  say "startup time, $STARTUP_RUNS runs each"
  for ((round = 1; round <= STARTUP_RUNS; round++)); do
    time_startup ours "$round" "${PORTS[ours]}" /small "${SIDECAR_COMMAND[@]}"
    time_startup haproxy "$round" "${PORTS[haproxy]}" /small "${HAPROXY[@]}" -db -f "$WORK/haproxy-start.cfg"
  done
  measure_sizes
}

# time_startup PROGRAM ROUND PORT PATH COMMAND...: measures the time from fork to the first 200, polling
# continuously.
time_startup() {
  local begin end deadline=$((SECONDS + 10))
  begin=${EPOCHREALTIME/./}
  start "$1" "${@:5}"
  until http_get_ok "$3" "$4"; do
    ((SECONDS < deadline)) || { tail -5 "$WORK/$1.log" >&2; die "$1 was not ready in 10 s"; }
  done
  end=${EPOCHREALTIME/./}
  stop "$1"
  sample "start ready" "$1" "$2" "$(divide $((end - begin)) 1000)"
}

measure_sizes() {
  sample "size program" ours 1 "$(file_size_mb "$SIDECAR")"
  sample "size program" haproxy 1 "$(file_size_mb "${HAPROXY[-1]}")"
}

file_size_mb() { divide "$(stat -Lc %s "$1")" 1000000; }
