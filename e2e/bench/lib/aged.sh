# shellcheck shell=bash
# Compares a sidecar that has served mixed traffic, and still has many of its connections, with a new one. Each
# program has a pod on the node of the mesh hop. The pod `client` has the aged sidecar.

AGED_DELAY_MS=50
# At this rate, windows limit a transfer, and the link does not.
AGED_MB_PER_SECOND=1250
AGED_MAX_ROUNDS=3
AGED_CONNECTIONS=3000
AGED_UDP_EXCHANGES=600
# The last UDP sessions expire after a minute.
AGED_RELEASE_SECONDS=70
# The backend is outside the cluster's networks, so listeners do not use the mesh. Its second address has no delay.
FAR_IP=192.0.2.1
NEAR_IP=192.0.2.2
declare -A AGED_PODS=([ours]=client [new]=new [haproxy]=haproxy [direct]=direct)
declare -A LISTENER_PORTS=([http]=9000 [grpc]=9001 [tcp]=9002 [near]=9003 [inbound]=9004 [udp]=9007)
declare -A BACKEND_ADDRESSES=([http]=$FAR_IP:8080 [grpc]=$FAR_IP:8081 [tcp]=$FAR_IP:8080 [udp]=$FAR_IP:8084)

measure_aged() {
  local round program reserved descriptors
  disk_has_room || { skip aged "${WORK%/*} needs 5% plus 1 GiB of free space; free some or set TMPDIR"; return 0; }
  create_aged_network
  start_aged_sidecar client
  reserved=$(aged_metric sidecar_buffer_reserved_bytes)
  descriptors=$(count_unpooled)
  say "aging a sidecar"
  start_daemon ours-client application age age "$SERVICE_IP" -count "$AGED_CONNECTIONS"
  (($(aged_metric sidecar_http_cache_bytes_total) > 0)) || die "the cache had no hits"
  for ((round = 1; round <= ROUNDS && round <= AGED_MAX_ROUNDS; round++)); do
    say "an aged and a new sidecar, round $round"
    start_aged_sidecar new
    sample_udp_losses "$round"
    for program in $(rotate "$round" ours new haproxy direct); do sample_aged "$program" "$round"; done
    sample_memory "aged memory" ours "$round" ours-client
  done
  kill -0 "${PID[age]}" 2>/dev/null || die "$(tail -n 1 "$WORK/age.log")"
  stop age
  sample_leftovers "$reserved" "$descriptors"
}

create_aged_network() {
  local pod
  create_network ours
  add_meshed_pod ours new 10.0.2.2
  add_pod ours haproxy "${POD_IP[haproxy]:=10.0.2.3}"
  add_pod ours direct "${POD_IP[direct]:=10.0.2.4}"
  add_pod ours backend "$FAR_IP" "$NEAR_IP"
  for pod in "${AGED_PODS[@]}" backend; do start_daemon "ours-$pod" application "$pod-application" serve 0.0.0.0; done
  # Otherwise, a connection would inherit the slow start threshold of earlier ones to the same pod.
  for pod in "${AGED_PODS[@]}" backend server; do in_namespace "ours-$pod" sysctl -qw net.ipv4.tcp_no_metrics_save=1; done
  delay_link ours "$AGED_DELAY_MS" "$AGED_MB_PER_SECOND"
  in_namespace ours-node ip rule add priority 2 from "$NEAR_IP" lookup main
  in_namespace ours-node ip rule add priority 2 to "$NEAR_IP" lookup main
  render_mesh_configs ours
  start_mesh_proxy ours server
  await_mesh_proxy ours server
  render_config haproxy-aged.cfg
  start_in ours-haproxy proxy ours-haproxy "${HAPROXY[@]}" -db -f "$WORK/haproxy-aged.cfg"
  await ours-haproxy in_namespace ours-haproxy curl -sf --noproxy '*' -o /dev/null "127.0.0.1:${LISTENER_PORTS[near]}/small"
}

# start_aged_sidecar POD: starts or replaces a meshed sidecar that also has listeners, a cache and a store.
start_aged_sidecar() {
  local config=$WORK/mesh/aged-$1.yaml
  stop "ours-$1"
  sed "s|@STATE@|$WORK/ours-$1|; s|^mesh:|&\n  open: [{ports: [${LISTENER_PORTS[inbound]}]}]|" \
    "$WORK/mesh/sidecar-mesh.yaml" "$BENCH/peers/sidecar-aged.yaml" | install -m 644 /dev/stdin "$config"
  start_mesh_proxy ours "$1" "$config"
  await_mesh_proxy ours "$1"
}

# sample_udp_losses ROUND: only the aged sidecar has other exchanges before the burst.
sample_udp_losses() {
  local program count
  local -A lost
  for program in direct new ours; do
    count=1
    [[ $program != ours ]] || count=$((AGED_UDP_EXCHANGES + 1))
    call_path "$program" udp datagrams -count "$count"
    lost[$program]=${RESULT[0]}
    sample "aged udp lost" "$program" "$1" "${RESULT[0]}"
  done
  sample "aged udp extra" ours "$1" $((${lost[ours]} - ${lost[new]}))
}

# sample_aged PROGRAM ROUND
sample_aged() {
  sample_round_trips "$@" "http download" get-object -count 1
  sample_round_trips "$@" "tcp download" get-object -count 1
  sample_round_trips "$@" "http upload" put-object -count 1
  sample_round_trips "$@" "inbound upload" put-object -count 1
  sample_round_trips "$@" "grpc reply" large -count 5
  if [[ $1 == ours || $1 == new ]]; then
    sample_round_trips "$@" "mesh download" get-object -count 1
    sample_round_trips "$@" "mesh reply" large -count 5
  fi
  [[ $1 != direct ]] || return 0
  cpu_begin "ours-${AGED_PODS[$1]}"
  call_path "$1" near saturate -count "$SATURATION_CONNECTIONS" -duration "${LOAD_SECONDS}s"
  cpu_end
  sample "aged small cpu" "$1" "$2" "$(cpu_per_call)"
  cpu_begin "ours-${AGED_PODS[$1]}"
  call_path "$1" near get -count 8
  cpu_end
  sample "aged large cpu" "$1" "$2" "$(divide $(((CPU_US << 30) / 1000)) "${RESULT[0]}")"
}

# sample_round_trips PROGRAM ROUND FIGURE CLIENT [FLAG]...: the first word of FIGURE is the path.
sample_round_trips() {
  call_path "$1" "${3% *}" "${@:4}"
  sample "aged $3" "$1" "$2" "$(divide "${RESULT[1]}" $((AGED_DELAY_MS * 1000)))"
}

# call_path PROGRAM mesh|LISTENER CLIENT [FLAG]...: sets RESULT to the numbers that `calls` prints.
call_path() {
  local output pod=${AGED_PODS[$1]} address
  case $1-$2-$3 in
    *-mesh-large) address=$SERVICE_IP:8081 ;;
    *-mesh-*) address=$SERVICE_IP:8080 ;;
    direct-inbound-*) address=${POD_IP[$pod]}:8080 pod=backend ;;
    *-inbound-*) address=${POD_IP[$pod]}:${LISTENER_PORTS[$2]} pod=backend ;;
    direct-*) address=${BACKEND_ADDRESSES[$2]} ;;
    *) address=127.0.0.1:${LISTENER_PORTS[$2]} ;;
  esac
  output=$(in_namespace "ours-$pod" "${AS_NOBODY[@]}" "$WORK/calls" "$3" "$address" "${@:4}") ||
    { [[ $1 == direct ]] || tail -n 5 "$WORK/ours-${AGED_PODS[$1]}.log" >&2; die "calls $3 failed on the $2 path of $1"; }
  read -ra RESULT <<<"$output"
}

# sample_leftovers RESERVED DESCRIPTORS: waits until the aged sidecar is back at these values, and records the excess.
sample_leftovers() {
  local reserved descriptors deadline=$((SECONDS + AGED_RELEASE_SECONDS))
  say "waiting for the aged sidecar to release its buffers and descriptors"
  while
    reserved=$(($(aged_metric sidecar_buffer_reserved_bytes) - $1))
    descriptors=$(($(count_unpooled) - $2))
    ((SECONDS < deadline && (reserved > 0 || descriptors > 0)))
  do sleep 1; done
  sample "aged left reserved" ours 1 "$(divide "$reserved" 1024)"
  sample "aged left descriptors" ours 1 "$descriptors"
  sample "aged left pooled" ours 1 "$(count_pooled)"
}

count_unpooled() { echo $(($(aged_metric process_open_fds) - $(count_pooled))); }

# Prints the descriptors that the aged sidecar keeps for reuse: tunnels, the cache's data files, and both ends of up to
# four pipes per thread.
count_pooled() {
  local targets pipes files
  # A descriptor may close while it is listed.
  targets=$(find "/proc/${PID[ours-client]}/fd" -type l -printf '%l\n' 2>/dev/null) || true
  pipes=$(awk '/^pipe:/ && seen[$0]++ {count++} END {print count + 0}' <<<"$targets")
  files=$(sort -u <<<"$targets" | grep -c '/cache/.*\.data$') || true
  echo $(($(aged_metric sidecar_mesh_shared_tunnels) + files + 2 * (pipes < 4 * THREADS ? pipes : 4 * THREADS)))
}

# aged_metric NAME: prints the sum of a metric's series.
aged_metric() {
  in_namespace ours-client curl -sS --fail --noproxy '*' --max-time 10 http://127.0.0.1:15470/metrics |
    awk -v name="$1" '$1 == name || index($1, name "{") == 1 {sum += $NF} END {printf "%d\n", sum}'
}
