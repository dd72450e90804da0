# shellcheck shell=bash
# Small response benchmarks, at the maximum rate and at a fixed rate shared by all proxies.

SMALL_PROXIES=(ours haproxy nginx envoy)
FIXED_RATE_PROXIES=(ours haproxy nginx)
# The fixed rate, as a fraction of the maximum that wrk measures for HAProxy.
FIXED_RATE_FRACTION=0.7

# measure_small CONNECTIONS
measure_small() {
  local round program programs=("${SMALL_PROXIES[@]}")
  (($1 > 32)) || programs+=(floor)
  start_proxies "${programs[@]}"
  for program in "${programs[@]}"; do run_wrk "$program" "$1" 1; done
  for ((round = 1; round <= ROUNDS; round++)); do
    say "1 KiB GET with $1 connections, round $round of $ROUNDS"
    for program in $(rotate "$round" "${programs[@]}"); do
      run_wrk "$program" "$1" "$LOAD_SECONDS"
      sample "small $1 cpu" "$program" "$round" "$(divide "$CPU_US" "$REQUESTS")"
      sample "small $1 rate" "$program" "$round" "$RATE"
      sample "small $1 p50" "$program" "$round" "$P50"
      sample "small $1 p99" "$program" "$round" "$P99"
    done
    # For reference, measure the load generator and the backend without a proxy.
    run_wrk direct "$1" 1
    sample "small $1 rate" direct "$round" "$RATE"
    sample "small $1 p50" direct "$round" "$P50"
    for program in "${SMALL_PROXIES[@]}"; do sample_memory "small $1 memory" "$program" "$round"; done
  done
}

measure_rate() {
  local connections round program rate rates
  start_proxies "${FIXED_RATE_PROXIES[@]}"
  for connections in 1 32 256; do
    rates=()
    for round in 1 2 3; do
      run_wrk haproxy "$connections" 1
      rates+=("$RATE")
    done
    rate=$(awk -v max="$(median "${rates[@]}")" -v fraction="$FIXED_RATE_FRACTION" 'BEGIN {printf "%d\n", max * fraction}')
    for ((round = 1; round <= ROUNDS; round++)); do
      say "1 KiB GET with $connections connections at $rate requests per second, round $round of $ROUNDS"
      for program in $(rotate "$round" "${FIXED_RATE_PROXIES[@]}"); do
        run_fixed_rate "$program" "$connections" "$LOAD_SECONDS" "$rate"
        sample "rate $connections cpu" "$program" "$round" "$(divide "$CPU_US" "$REQUESTS")"
        sample "rate $connections p50" "$program" "$round" "$P50"
        sample "rate $connections p99" "$program" "$round" "$P99"
        sample "rate $connections rate" "$program" "$round" "$RATE"
      done
    done
  done
}
