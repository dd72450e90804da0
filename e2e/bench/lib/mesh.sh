# shellcheck shell=bash
# Benchmarks of the mesh hop on connections that are already open.

# At 1,000 requests per second, one second has too few samples for a p99.
MESH_SECONDS_FACTOR=2
MESH_DELAY_MS=100
MESH_MB_PER_SECOND=125
REST_SETTLE_SECONDS=15
REST_SECONDS=30
SATURATION_CONNECTIONS=32

measure_mesh_http() { measure_steady_rate "mesh http" http; }
measure_mesh_headers() { measure_steady_rate "mesh headers" headers; }
measure_mesh_grpc() { measure_steady_rate "mesh grpc" unary; }
measure_mesh_pingpong() { measure_steady_rate "mesh pingpong" pingpong -count 1; }

# measure_steady_rate FIGURE CLIENT [FLAG]...: added latency is the difference from the direct calls of the same round.
measure_steady_rate() {
  local round program key=$1
  local -A p50 p99
  start_pairs direct
  for program in "${MESH_PROGRAMS[@]}"; do run_calls "$program" "${@:2}" -duration 0.3s; done
  for ((round = 1; round <= ROUNDS; round++)); do
    say "$key at 1,000 calls per second, round $round of $ROUNDS"
    for program in $(rotate "$round" "${MESH_PROGRAMS[@]}" direct); do
      run_calls "$program" "${@:2}" -duration $((LOAD_SECONDS * MESH_SECONDS_FACTOR))s
      p50[$program]=${RESULT[1]}
      p99[$program]=${RESULT[2]}
      [[ $program != direct ]] || continue
      sample "$key cpu" "$program" "$round" "$(cpu_per_call)"
      [[ $2 == http ]] || continue
      sample_memory "$key client memory" "$program" "$round" "$program-client"
      sample_memory "$key server memory" "$program" "$round" "$program-server"
    done
    for program in "${MESH_PROGRAMS[@]}"; do
      sample "$key added p50" "$program" "$round" $((${p50[$program]} - ${p50[direct]}))
      sample "$key added p99" "$program" "$round" $((${p99[$program]} - ${p99[direct]}))
    done
  done
}

# Idle proxies do not compete for the CPU, so all are measured at once.
measure_mesh_rest() {
  local round program name client server
  local -A cpu wakeups
  start_pairs
  sleep "$REST_SETTLE_SECONDS"
  for ((round = 1; round <= ROUNDS; round++)); do
    say "mesh hop, $REST_SECONDS s at rest, round $round of $ROUNDS"
    for program in "${MESH_PROGRAMS[@]}"; do
      for name in "$program"-{client,server}; do
        cpu[$name]=$(cpu_clock_us "$name")
        wakeups[$name]=$(count_wakeups "$name")
      done
    done
    sleep "$REST_SECONDS"
    for program in "${MESH_PROGRAMS[@]}"; do
      client=$(($(cpu_clock_us "$program-client") - ${cpu[$program-client]}))
      server=$(($(cpu_clock_us "$program-server") - ${cpu[$program-server]}))
      sample "mesh rest cpu" "$program" "$round" "$(divide $((client > server ? client : server)) "$REST_SECONDS")"
      client=$(($(count_wakeups "$program-client") - ${wakeups[$program-client]}))
      server=$(($(count_wakeups "$program-server") - ${wakeups[$program-server]}))
      sample "mesh rest wakeups" "$program" "$round" "$(divide $((client > server ? client : server)) "$REST_SECONDS")"
    done
  done
  # A proxy that has stopped working would look cheap.
  for program in "${MESH_PROGRAMS[@]}"; do run_calls "$program" burst -count 1; done
}

measure_mesh_saturation() {
  local round THREADS
  create_network ours
  for ((round = 1; round <= ROUNDS; round++)); do
    say "mesh hop, maximum rate, round $round of $ROUNDS"
    for THREADS in $(rotate "$round" 1 2); do
      start_pair ours
      run_calls ours saturate -count "$SATURATION_CONNECTIONS" -duration 0.3s
      run_calls ours saturate -count "$SATURATION_CONNECTIONS"
      sample "mesh saturation $THREADS cpu" ours "$round" "$(cpu_per_call)"
      sample "mesh saturation $THREADS rate" ours "$round" "$(divide "${RESULT[0]}" "$LOAD_SECONDS")"
    done
  done
}

measure_mesh_get() {
  start_pairs
  each_round "64 MiB GET" sample_mesh_get
}

sample_mesh_get() { sample_transfer "$1" "$2" get -count 4; }

measure_mesh_bulk() {
  start_pairs
  each_round "TCP download" sample_mesh_bulk
}

sample_mesh_bulk() { sample_transfer "$1" "$2" bulk; }

# sample_transfer PROGRAM ROUND CLIENT [FLAG]...
sample_transfer() {
  run_calls "$1" "${@:3}"
  sample "mesh $3 cpu" "$1" "$2" "$(divide $(((CPU_US << 30) / 1000)) "${RESULT[0]}")"
  sample "mesh $3 rate" "$1" "$2" "$(divide "${RESULT[@]:0:2}")"
}

measure_mesh_distant() {
  start_distant_pairs
  each_round "transfers over $MESH_DELAY_MS ms" sample_mesh_distant direct
}

sample_mesh_distant() {
  local client
  # Windows and buffers grow during the first download.
  run_calls "$1" get -count 3
  sample "mesh distant first" "$1" "$2" "$(divide $((RESULT[0] / 3)) "${RESULT[2]}")"
  sample "mesh distant get" "$1" "$2" "$(divide $((RESULT[0] * 2 / 3)) $((RESULT[1] - RESULT[2])))"
  for client in bulk download upload; do
    run_calls "$1" "$client" -count 2 -duration $((LOAD_SECONDS * MESH_SECONDS_FACTOR))s
    sample "mesh distant $client" "$1" "$2" "$(divide "${RESULT[@]}")"
  done
}

# Large packets keep the simulated link cheap. With large socket buffers and no slow start, only the link and the
# proxies' own flow control limit a transfer.
start_distant_pairs() {
  local program pod POD_MTU=65000 buffers="4096 $((32 << 20)) $((32 << 20))"
  for program in "${MESH_PROGRAMS[@]}" direct; do
    create_network "$program"
    for pod in client server; do
      in_namespace "$program-$pod" sysctl -qw net.ipv4.tcp_{r,w}mem="$buffers"
      in_namespace "$program-$pod" ip route change default via "$NODE_IP" dev eth0 onlink initcwnd 256 initrwnd 256 congctl reno
    done
    delay_link "$program" "$MESH_DELAY_MS" "$MESH_MB_PER_SECOND"
    [[ $program == direct ]] || start_pair "$program"
  done
}
