# shellcheck shell=bash
# Measures what callers feel when backends are slow, stall or throttle.

UNEVEN_SECONDS=40
UNEVEN_RATE=150

measure_uneven() {
  local round fault name
  for name in uneven envoy-hedging ours-hedging; do
    free_port
    PORTS[$name]=$PORT
  done
  install_calls
  start uneven "$WORK/calls" uneven "${PORTS[uneven]}"
  await_response uneven "${PORTS[uneven]}" /healthy
  for ((round = 1; round <= ROUNDS; round++)); do
    for fault in healthy slow throttling stalls pauses; do
      say "backends that are $fault, round $round of $ROUNDS"
      measure_fault "$fault" "$round"
    done
  done
}

# measure_fault FAULT ROUND: the proxies are new, so the results include what it costs them to learn. The load is light,
# and the backends share no capacity, so all proxies are measured at once.
measure_fault() {
  local program urls p99 failed skew clients=() programs=(ours haproxy envoy envoy-hedging direct)
  start_uneven_proxies
  for program in "${programs[@]}"; do
    urls=http://127.0.0.1:${PORTS[$program]}/$1
    [[ $program != ours || ! $1 =~ stalls|pauses ]] || urls=http://127.0.0.1:${PORTS[ours-hedging]}/$1
    [[ $program != direct ]] || urls=$(seq -s , -f "http://127.0.0.%g:${PORTS[uneven]}/$1" 5)
    "$WORK/calls" poisson "$urls" -rate "$UNEVEN_RATE" -duration "${UNEVEN_SECONDS}s" >"$WORK/$program.result" &
    clients+=($!)
  done
  for program in "${clients[@]}"; do wait "$program" || die "a call failed while the backends were $1"; done
  for program in "${programs[@]}"; do
    read -r p99 failed skew <"$WORK/$program.result"
    case $1 in
      healthy) sample "uneven healthy skew" "$program" "$2" "$skew" ;;
      throttling) sample "uneven throttling failed" "$program" "$2" "$failed" ;;
      *) sample "uneven $1 p99" "$program" "$2" "$p99" ;;
    esac
  done
  stop_together ours-uneven haproxy envoy
}

start_uneven_proxies() {
  start_proxy ours-uneven
  render_config haproxy-uneven.cfg
  start haproxy "${HAPROXY[@]}" -db -f "$WORK/haproxy-uneven.cfg"
  render_config envoy-uneven.yaml
  start envoy "$WORK/envoy" -c "$WORK/envoy-uneven.yaml" "${ENVOY_FLAGS[@]}"
  await_response haproxy "${PORTS[haproxy]}" /healthy
  await_response envoy "${PORTS[envoy-hedging]}" /healthy
}
