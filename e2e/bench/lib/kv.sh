# shellcheck shell=bash
# Key-value store benchmarks: GET and PUT on loopback compared with Valkey and Redis, and clusters of stores on
# one machine.

KV_CLIENTS=32
# Cluster sizes for the propagation and idle benchmarks.
KV_SPREAD_STORES=12
KV_IDLE_STORES=100
KV_IDLE_SECONDS=20

prepare_kv() {
  [[ -f $WORK/sidecar ]] || install -m 755 "$SIDECAR" "$WORK/sidecar"
}

# Each connection has one request in flight.
measure_kv_redis() {
  local round program method
  install_calls
  for program in ours valkey redis; do
    free_port
    PORTS[$program]=$PORT
  done
  start ours "$WORK/sidecar" kv --port "${PORTS[ours]}" --log-level warn
  start redis redis-server --port "${PORTS[redis]}" --bind 127.0.0.1 --save "" --appendonly no
  start valkey "$WORK/conda/valkey/bin/valkey-server" --port "${PORTS[valkey]}" --bind 127.0.0.1 --save "" --appendonly no
  for program in ours valkey redis; do await_tcp_port "$program" "${PORTS[$program]}"; done
  for program in ours valkey redis; do run_kv_load "$program" put 0.1; done
  for ((round = 1; round <= ROUNDS; round++)); do
    say "GET and PUT of 100 B with $KV_CLIENTS connections, round $round of $ROUNDS"
    for program in $(rotate "$round" ours valkey redis); do
      for method in put get; do
        run_kv_load "$program" "$method" "$LOAD_SECONDS"
        sample "kv $method cpu" "$program" "$round" "$(divide "$CPU_US" "$REQUESTS")"
        sample "kv $method rate" "$program" "$round" "$(divide "$REQUESTS" "$LOAD_SECONDS")"
      done
    done
  done
}

# run_kv_load PROGRAM get|put SECONDS: sets CPU_US and REQUESTS.
run_kv_load() {
  local output protocol=redis
  [[ $1 != ours ]] || protocol=kv
  cpu_begin "$1"
  output=$("${AS_NOBODY[@]}" "$WORK/calls" "$protocol-$2" "127.0.0.1:${PORTS[$1]}" -count "$KV_CLIENTS" -duration "${3}s") ||
    die "$1 failed a ${2^^}"
  cpu_end
  REQUESTS=${output%% *}
}

# start_kv_cluster COUNT: starts COUNT stores on separate ports, which authenticate each other with a shared
# key.
start_kv_cluster() {
  local number peers=()
  openssl rand -hex 32 >"$WORK/shared.key"
  chmod 644 "$WORK/shared.key"
  for ((number = 1; number <= $1; number++)); do
    free_port
    PORTS["peer-$number"]=$PORT
    peers+=(--peer "127.0.0.1:$PORT")
    free_port
    PORTS["store-$number"]=$PORT
  done
  for ((number = 1; number <= $1; number++)); do
    start "store-$number" "$WORK/sidecar" kv --port "${PORTS[store-$number]}" --peer-address 127.0.0.1 --peer-port "${PORTS[peer-$number]}" \
      --shared-key "$WORK/shared.key" --log-level warn "${peers[@]}"
  done
  for ((number = 1; number <= $1; number++)); do await_tcp_port "store-$number" "${PORTS[store-$number]}"; done
}

# Measures the time from a PUT on one store until every other store returns the value.
measure_kv_spread() {
  local number round report_addresses
  install -m 755 "${SIDECAR%/*}/workload" "$WORK/workload"
  for ((round = 1; round <= ROUNDS; round++)); do
    say "$KV_SPREAD_STORES stores reading each other's writes, round $round of $ROUNDS"
    start_kv_cluster "$KV_SPREAD_STORES"
    report_addresses=()
    for ((number = 1; number <= KV_SPREAD_STORES; number++)); do
      free_port
      report_addresses+=("127.0.0.1:$PORT")
      start "beat-$number" env HOSTNAME="member-$number" "$WORK/workload" beat --url "http://127.0.0.1:${PORTS[store-$number]}" --report-port "$PORT"
    done
    sleep $((LOAD_SECONDS * 10))
    read -r _ p99 < <(python3 "$BENCH/lib/beats.py" "${report_addresses[@]}") || die "the stores do not see each other's writes"
    sample "kv spread p99" ours "$round" "$p99"
    stop_all
  done
}

# Measures the average CPU usage per store in a cluster without writes, as a percentage of one core.
measure_kv_idle() {
  local round before seconds=$((KV_IDLE_SECONDS / 2))
  say "$KV_IDLE_STORES idle stores, $KV_IDLE_SECONDS s"
  start_kv_cluster "$KV_IDLE_STORES"
  sleep "$KV_IDLE_SECONDS"
  for round in 1 2; do
    cpu_read "${PID[@]}"
    before=$CPU_NS
    sleep "$seconds"
    cpu_read "${PID[@]}"
    sample "kv idle cpu" ours "$round" "$(divide $((CPU_NS - before)) $((KV_IDLE_STORES * seconds * 10000000)))"
  done
}

# await_tcp_port NAME PORT
await_tcp_port() {
  local deadline=$((SECONDS + 30))
  until { : <>"/dev/tcp/127.0.0.1/$2"; } 2>/dev/null; do
    ((SECONDS < deadline)) && kill -0 "${PID[$1]}" 2>/dev/null || { tail -5 "$WORK/$1.log" >&2; die "$1 is not listening on port $2"; }
    sleep 0.05
  done
}
