# shellcheck shell=bash
# Key-value store benchmarks: GET and PUT on loopback compared with Valkey and Redis, clusters of stores on
# one machine, and the gossip core.

KV_CLIENTS=32
KV_VALUE=$(printf 'x%.0s' {1..100})
# Cluster sizes for the propagation and idle benchmarks.
KV_SPREAD_STORES=12
KV_IDLE_STORES=100
KV_IDLE_SECONDS=20

prepare_kv() {
  [[ -f $WORK/sidecar ]] || install -m 755 "$SIDECAR" "$WORK/sidecar"
  [[ -f $WORK/workload ]] || install -m 755 "${SIDECAR%/*}/workload" "$WORK/workload"
}

# Each connection has one request in flight, as in redis-benchmark.
measure_kv_redis() {
  local round program method
  for program in ours valkey redis; do
    free_port
    PORTS[$program]=$PORT
  done
  start ours "$WORK/sidecar" kv --port "${PORTS[ours]}" --log-level warn
  start redis redis-server --port "${PORTS[redis]}" --bind 127.0.0.1 --save "" --appendonly no
  start valkey "$WORK/conda/valkey/bin/valkey-server" --port "${PORTS[valkey]}" --bind 127.0.0.1 --save "" --appendonly no
  for program in ours valkey redis; do await_tcp_port "$program" "${PORTS[$program]}"; done
  cat >"$WORK/put.lua" <<<"wrk.method = 'PUT'; wrk.body = '$KV_VALUE'"
  chmod 644 "$WORK/put.lua"
  curl -sS --fail -X PUT --data-binary "$KV_VALUE" "http://127.0.0.1:${PORTS[ours]}/map?k=bench" || die "the initial PUT to the store failed"
  for ((round = 1; round <= ROUNDS; round++)); do
    say "GET and PUT of 100 B with $KV_CLIENTS connections, round $round of $ROUNDS"
    for program in $(rotate "$round" ours valkey redis); do
      # Writing first gives the reads a value to return.
      for method in put get; do
        if [[ $program == ours ]]; then run_kv_load_ours "$method"; else run_kv_load_redis "$method" "$program"; fi
        sample "kv $method cpu" "$program" "$round" "$(divide "$CPU_US" "$REQUESTS")"
        sample "kv $method rate" "$program" "$round" "$RATE"
      done
    done
  done
}

run_kv_load_ours() {
  local output=$WORK/wrk.out script=()
  [[ $1 == get ]] || script=(-s "$WORK/put.lua")
  cpu_begin ours
  timeout $((LOAD_SECONDS + 10)) "${AS_NOBODY[@]}" wrk -t 1 -c "$KV_CLIENTS" -d "${LOAD_SECONDS}s" "${script[@]}" "http://127.0.0.1:${PORTS[ours]}/map?k=bench" >"$output" 2>&1 ||
    { cat "$output" >&2; die "wrk failed against the store"; }
  cpu_end
  ! grep -E 'Socket errors|Non-2xx' "$output" >&2 || die "the store failed requests"
  read -r REQUESTS RATE < <(awk '$2 == "requests" && $3 == "in" {total = $1} $1 == "Requests/sec:" {rate = $2} END {print total, rate}' "$output")
}

# run_kv_load_redis METHOD valkey|redis: redis-benchmark takes a request count instead of a duration.
run_kv_load_redis() {
  local command=get output=$WORK/redis.out
  [[ $1 == get ]] || command=set
  REQUESTS=$((100000 * LOAD_SECONDS))
  cpu_begin "$2"
  timeout $((LOAD_SECONDS * 20 + 10)) "${AS_NOBODY[@]}" redis-benchmark -p "${PORTS[$2]}" -c "$KV_CLIENTS" -n "$REQUESTS" -d ${#KV_VALUE} -t "$command" --csv >"$output" 2>&1 ||
    { cat "$output" >&2; die "redis-benchmark failed against $2"; }
  cpu_end
  RATE=$(awk -F '"' -v name="${command^^}" '$2 == name {print $4}' "$output")
  [[ -n $RATE ]] || { cat "$output" >&2; die "failed to parse redis-benchmark output"; }
}

# start_kv_cluster COUNT: starts COUNT stores on separate ports, which authenticate each other with a shared
# key.
start_kv_cluster() {
  local number peers=()
  openssl rand -hex 32 >"$WORK/shared.key"
  chmod 644 "$WORK/shared.key"
  for ((number = 1; number <= $1; number++)); do
    free_port
    PORTS[peer-$number]=$PORT
    peers+=(--peer "127.0.0.1:$PORT")
    free_port
    PORTS[store-$number]=$PORT
  done
  for ((number = 1; number <= $1; number++)); do
    start "store-$number" "$WORK/sidecar" kv --port "${PORTS[store-$number]}" --peer-address 127.0.0.1 --peer-port "${PORTS[peer-$number]}" \
      --shared-key "$WORK/shared.key" --log-level warn "${peers[@]}"
  done
  for ((number = 1; number <= $1; number++)); do await_tcp_port "store-$number" "${PORTS[store-$number]}"; done
}

# Measures the time from a PUT on one store until every other store returns the value.
measure_kv_spread() {
  local number round report_addresses=()
  start_kv_cluster "$KV_SPREAD_STORES"
  for ((number = 1; number <= KV_SPREAD_STORES; number++)); do
    free_port
    report_addresses+=("127.0.0.1:$PORT")
    start "beat-$number" env HOSTNAME="member-$number" "$WORK/workload" beat --url "http://127.0.0.1:${PORTS[store-$number]}" --report-port "$PORT"
  done
  for ((round = 1; round <= ROUNDS; round++)); do
    say "$KV_SPREAD_STORES stores reading each other's writes, round $round of $ROUNDS"
    sleep $((LOAD_SECONDS * 10))
    read -r _ p99 < <(python3 "$BENCH/lib/beats.py" "${report_addresses[@]}") || die "the stores do not see each other's writes"
    sample "kv spread p99" ours "$round" "$p99"
  done
}

# Measures the average CPU usage per store in a cluster without writes, as a percentage of one core.
measure_kv_idle() {
  local number total=0
  say "$KV_IDLE_STORES idle stores, $KV_IDLE_SECONDS s"
  start_kv_cluster "$KV_IDLE_STORES"
  sleep "$KV_IDLE_SECONDS"
  for ((number = 1; number <= KV_IDLE_STORES; number++)); do
    cpu_read "${PID[store-$number]}"
    total=$((total - CPU_NS / 1000))
  done
  sleep "$KV_IDLE_SECONDS"
  for ((number = 1; number <= KV_IDLE_STORES; number++)); do
    cpu_read "${PID[store-$number]}"
    total=$((total + CPU_NS / 1000))
  done
  sample "kv idle cpu" ours 1 "$(awk -v us="$total" -v stores="$KV_IDLE_STORES" -v seconds="$KV_IDLE_SECONDS" 'BEGIN {print us / stores / seconds / 10000}')"
}

# Benchmarks rounds, bytes and memory of the gossip core, without sockets. The benchmark prints its own table
# and JSON lines.
measure_kv_core() {
  say "kv: building and running the gossip core benchmark"
  (cd "$REPO" && cargo bench --locked --profile release --workspace --bench figures) | tee "$RESULTS/kv-core.jsonl"
}

# Benchmarks the operator's identity endpoint. The benchmark prints its own table and writes
# target/bench/identity.jsonl.
measure_kv_identity() {
  say "kv: building and running the identity benchmark"
  (cd "$REPO" && cargo bench --locked --profile release --workspace --bench identity)
}

# await_tcp_port NAME PORT
await_tcp_port() {
  local deadline=$((SECONDS + 30))
  until { : <>"/dev/tcp/127.0.0.1/$2"; } 2>/dev/null; do
    ((SECONDS < deadline)) && kill -0 "${PID[$1]}" 2>/dev/null || { tail -5 "$WORK/$1.log" >&2; die "$1 is not listening on port $2"; }
    sleep 0.05
  done
}
