# shellcheck shell=bash
# Measures health checks at rest, where each has to wake its proxy.

# sidecar.yaml and haproxy-start.cfg check three backends every 5 s.
CHECKS_PER_MINUTE=36

# Idle proxies do not compete for the CPU, so both are measured at once.
measure_health() {
  local round program
  local -A cpu wakeups
  local checks=$((REST_SECONDS * CHECKS_PER_MINUTE / 60))
  start_proxy ours
  render_config haproxy-start.cfg
  start haproxy "${HAPROXY[@]}" -db -f "$WORK/haproxy-start.cfg"
  await_response haproxy "${PORTS[haproxy]}" /small
  sleep "$REST_SETTLE_SECONDS"
  for ((round = 1; round <= ROUNDS; round++)); do
    say "health checks, $REST_SECONDS s at rest, round $round of $ROUNDS"
    for program in ours haproxy; do
      cpu[$program]=$(cpu_clock_us "$program")
      wakeups[$program]=$(count_wakeups "$program")
    done
    sleep "$REST_SECONDS"
    for program in ours haproxy; do
      sample "health cpu" "$program" "$round" "$(divide $(($(cpu_clock_us "$program") - ${cpu[$program]})) "$checks")"
      sample "health wakeups" "$program" "$round" "$(divide $(($(count_wakeups "$program") - ${wakeups[$program]})) "$checks")"
    done
  done
  for program in ours haproxy; do verify_responses "$program"; done
}
