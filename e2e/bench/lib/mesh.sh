# shellcheck shell=bash
# Benchmarks of the mesh hop: client, proxy, mutual TLS, proxy, server. Each program runs as two processes,
# PROGRAM-mesh and PROGRAM-mesh-inbound, and their CPU time and memory are added up.
#
# Clients connect to the ports PROGRAM-mesh and PROGRAM-mesh-grpc. The first proxy connects to PROGRAM-tunnel,
# and the second listens on PROGRAM-inbound. Those two ports are the same unless a delay lies between them.

MESH_PROGRAMS=(ours haproxy envoy)
MESH_CIPHER=TLS_AES_128_GCM_SHA256
# At 1,000 requests per second, one second has too few samples for a p99.
MESH_SECONDS_FACTOR=2
MESH_DELAY_MS=100
MESH_MB_PER_SECOND=125

prepare_mesh() {
  local calls name program
  calls=$("$REPO/hack/with-tools" "$REPO/hack/tool" calls) || die "the gRPC load generator cannot be built (see above)"
  prepare_http
  for name in direct-grpc {ours,haproxy,envoy}-{mesh,mesh-grpc,inbound}; do
    free_port
    PORTS[$name]=$PORT
  done
  for program in "${MESH_PROGRAMS[@]}"; do PORTS["$program-tunnel"]=${PORTS[$program-inbound]}; done
  PORTS["direct-mesh"]=${PORTS[direct]}
  PORTS["direct-mesh-grpc"]=${PORTS["direct-grpc"]}
  rm -rf "$WORK/mesh" "$WORK/mesh-inbound"
  make_identity "$WORK/mesh"
  install -m 644 <(cat "$WORK/mesh/identity/tls."{crt,key}) "$WORK/mesh/both.pem"
  cp -a "$WORK/mesh" "$WORK/mesh-inbound"
  install -m 755 "$calls" "$WORK/calls"
  start grpc "$WORK/calls" serve "127.0.0.1:${PORTS["direct-grpc"]}"
  await_tcp_port grpc "${PORTS["direct-grpc"]}"
}

# measure_mesh_rate http|grpc: measures a steady 1,000 requests per second. Added latency is the difference
# from the direct calls of the same round.
measure_mesh_rate() {
  local round program client=http key="mesh $1"
  local -A p50 p99
  [[ $1 == http ]] || client=unary
  start_pairs
  for program in "${MESH_PROGRAMS[@]}"; do run_calls "$program" "$client" 0.3; done
  for ((round = 1; round <= ROUNDS; round++)); do
    say "mesh hop, $1 at 1,000 requests per second, round $round of $ROUNDS"
    for program in $(rotate "$round" "${MESH_PROGRAMS[@]}" direct); do
      run_calls "$program" "$client" $((LOAD_SECONDS * MESH_SECONDS_FACTOR))
      [[ $program == direct ]] || sample "$key cpu" "$program" "$round" "$(divide "$CPU_US" "${RESULT[0]}")"
      p50[$program]=${RESULT[1]}
      p99[$program]=${RESULT[2]}
      sample "$key p99" "$program" "$round" "${RESULT[2]}"
    done
    for program in "${MESH_PROGRAMS[@]}"; do
      sample "$key added p50" "$program" "$round" $((${p50[$program]} - ${p50[direct]}))
      sample "$key added p99" "$program" "$round" $((${p99[$program]} - ${p99[direct]}))
    done
  done
  for program in "${MESH_PROGRAMS[@]}"; do sample_memory "$key memory" "$program" 1 "$program-mesh"; done
}

measure_mesh_get() {
  local round program
  start_pairs
  for program in "${MESH_PROGRAMS[@]}"; do verify_responses "$program-mesh"; done
  for ((round = 1; round <= ROUNDS; round++)); do
    say "mesh hop, 64 MiB GET, round $round of $ROUNDS"
    for program in $(rotate "$round" "${MESH_PROGRAMS[@]}"); do
      sample_large_bodies "mesh get" GET "$program-mesh" "$program" "$round"
    done
  done
}

measure_mesh_stream() {
  local round program
  start_pairs
  for ((round = 1; round <= ROUNDS; round++)); do
    say "mesh hop, gRPC streams, round $round of $ROUNDS"
    for program in $(rotate "$round" "${MESH_PROGRAMS[@]}" direct); do
      run_calls "$program" stream "$LOAD_SECONDS"
      [[ $program == direct ]] || sample "mesh stream cpu" "$program" "$round" "$(divide "$CPU_US" "${RESULT[0]}")"
      sample "mesh stream rate" "$program" "$round" "$(divide "${RESULT[0]}" "$LOAD_SECONDS")"
      sample "mesh stream p99" "$program" "$round" "${RESULT[2]}"
    done
  done
}

# The delay lies between the two proxies, so their flow-control windows limit both directions.
measure_mesh_distant() {
  local round program name direction
  for name in {ours,haproxy,envoy}-tunnel direct-mesh direct-mesh-grpc; do
    free_port
    start_script "distance-$name" "$BENCH/lib/distance.py" "$PORT" "${PORTS[$name]}" "$MESH_DELAY_MS" "$MESH_MB_PER_SECOND"
    PORTS[$name]=$PORT
  done
  start_pairs
  for ((round = 1; round <= ROUNDS; round++)); do
    say "mesh hop to a server $MESH_DELAY_MS ms away, round $round of $ROUNDS"
    for program in $(rotate "$round" "${MESH_PROGRAMS[@]}" direct); do
      run_curl GET "$program-mesh" 2
      sample "mesh distant get" "$program" "$round" "$(divide $((2 * 64 << 20)) "$ELAPSED_US")"
      for direction in download upload; do
        run_calls "$program" "$direction" $((LOAD_SECONDS * MESH_SECONDS_FACTOR))
        sample "mesh distant $direction" "$program" "$round" "$(divide "${RESULT[0]}" "${RESULT[1]}")"
      done
    done
  done
}

start_pairs() {
  local program name
  start_mesh_sidecar mesh-inbound "127.0.0.1:${PORTS["ours-inbound"]}" ""
  # A sidecar connects to the port number of its own tunnel listener, so this one needs another IP address.
  start_mesh_sidecar mesh "127.0.0.2:${PORTS["ours-tunnel"]}" \
    "127.0.0.1:${PORTS["ours-mesh"]}=app.shop.svc,127.0.0.1:${PORTS["ours-mesh-grpc"]}=app.shop.svc"
  for name in mesh-inbound mesh; do
    render_config "haproxy-$name.cfg"
    start "haproxy-$name" haproxy -db -f "$WORK/haproxy-$name.cfg"
    start_envoy "envoy-$name"
  done
  for program in "${MESH_PROGRAMS[@]}"; do
    await_tcp_port "$program-mesh-inbound" "${PORTS[$program-inbound]}"
    require_unprivileged "$program-mesh-inbound"
    await_response "$program-mesh" "${PORTS[$program-mesh]}" /small
    require_mesh_cipher "$program"
  done
}

# start_mesh_sidecar NAME TUNNEL_ADDRESS CAPTURED: NAME is also the state directory.
start_mesh_sidecar() {
  prepare_sidecar ours-mesh
  # The other sidecar may be running, and must not see its file being rewritten.
  mv "$WORK/sidecar-mesh.yaml" "$WORK/$1.yaml"
  start "ours-$1" env "SIDECAR_CAPTURED=$3" "${SIDECAR_COMMAND[@]/%sidecar-mesh.yaml/$1.yaml}" \
    --state-dir "$WORK/$1" --mesh HostsFile --mesh-address "$2"
  await_response "ours-$1" "${ADMIN_PORTS["ours-mesh"]}" /ready
}

# require_mesh_cipher PROGRAM: aborts unless the server's proxy asks for a certificate and selects MESH_CIPHER.
require_mesh_cipher() {
  local output identity=$WORK/mesh/identity
  output=$(timeout 10 openssl s_client -connect "127.0.0.1:${PORTS[$1-inbound]}" -state -cert "$identity/tls.crt" -key "$identity/tls.key" \
    -ciphersuites "$MESH_CIPHER:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256" 2>&1 </dev/null) || true
  [[ $output == *"read server certificate request"* && $output == *"TLSv1.3, Cipher is $MESH_CIPHER"* ]] ||
    die "$1 does not use mutual TLS 1.3 with $MESH_CIPHER: $(grep -E 'Cipher is|error' <<<"$output")"
}

# run_calls PROGRAM CLIENT SECONDS: sets CPU_US, and RESULT to the numbers that `calls` prints.
run_calls() {
  local output port=${PORTS[$1-mesh-grpc]}
  [[ $2 != http ]] || port=${PORTS[$1-mesh]}
  cpu_begin "$(process_of "$1-mesh")"
  output=$("${AS_NOBODY[@]}" "$WORK/calls" "$2" "127.0.0.1:$port" "$3") ||
    { tail -n 5 "$WORK/$1"-mesh*.log >&2 || true; die "calls $2 failed through $1"; }
  cpu_end
  read -ra RESULT <<<"$output"
}
