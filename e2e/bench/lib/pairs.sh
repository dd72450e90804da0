# shellcheck shell=bash
# Sets up the mesh hop: client, proxy, mutual TLS, proxy, server. A proxy's process has the name of its pod,
# such as ours-client or envoy-server. The program `direct` has pods without proxies or rules.

MESH_PROGRAMS=(ours haproxy envoy)
SERVICE_IP=10.96.0.10
CLIENT_IP=10.0.2.1
SERVER_IPS=(10.0.1.1)
declare -A POD_IP=()
# The key exchange that the sidecar selects. The peers are configured to match.
MESH_KEY_EXCHANGE=

prepare_mesh() {
  ulimit -n "$(ulimit -Hn)"
  install_calls
  [[ -f $WORK/backend.pem ]] || install_files
  [[ ! -d $WORK/mesh ]] || return 0
  make_identity "$WORK/mesh"
  install -m 644 <(cat "$WORK/mesh/identity/tls."{crt,key}) "$WORK/mesh/both.pem"
  make_certificate "$WORK/operator" "IP:$NODE_IP"
}

# make_identity STATE_DIR: writes an identity for the service account shop/web into a sidecar's state
# directory.
make_identity() {
  local identity=$1/identity
  mkdir -p "$identity"
  make_certificate "$identity/tls" "URI:spiffe://cluster.local/ns/shop/sa/web,DNS:web.shop.group.sidecar.io"
  mv "$identity/tls.pem" "$identity/tls.crt"
  install -m 644 "$WORK/ca.pem" "$identity/identity-ca.pem"
  # The sidecar creates a socket in this directory.
  chmod 777 "$1"
}

# start_pairs [direct]
start_pairs() {
  local program
  for program in "${MESH_PROGRAMS[@]}" "$@"; do
    create_network "$program"
    [[ $program == direct ]] || start_pair "$program"
  done
}

# create_network PROGRAM: creates the node, both pods and the application.
create_network() {
  add_node "$1"
  add_meshed_pod "$1" client "$CLIENT_IP"
  add_meshed_pod "$1" server "${SERVER_IPS[@]}"
  start_daemon "$1-server" application "$1-application" serve 0.0.0.0
  [[ $1 != ours ]] || start_daemon ours-node application operator lookups "$NODE_IP:8443"
}

# add_meshed_pod PROGRAM POD ADDRESS...
add_meshed_pod() {
  add_pod "$@"
  POD_IP[$2]=$3
  case $1 in
    ours) in_namespace "$1-$2" "$WORK/sidecar" redirect --except-group "$PROXY_GROUP" --all-tcp --inbound ;;
    haproxy | envoy) in_namespace "$1-$2" nft --define "proxy_group=$PROXY_GROUP" -f "$BENCH/peers/redirect.nft" ;;
  esac
}

# start_pair PROGRAM: starts or replaces both proxies, and sends a request through them.
start_pair() {
  stop_together "$1-client" "$1-server"
  render_mesh_configs "$1"
  start_mesh_proxy "$1" server
  start_mesh_proxy "$1" client
  await_mesh_proxy "$1" server
  await_mesh_proxy "$1" client
  require_mesh_tls "$1"
  count_tunnels "$1" >/dev/null
  run_calls "$1" burst -count 1
}

# render_mesh_configs PROGRAM: a line with @SERVER_IP@ is repeated for each of the server's addresses.
render_mesh_configs() {
  local file
  for file in "$BENCH/peers/${1/ours/sidecar}"-mesh*; do
    file=${file##*/}
    render_config "$file"
    awk -v addresses="${SERVER_IPS[*]}" -v key_exchange="$MESH_KEY_EXCHANGE" '
      BEGIN {count = split(addresses, address, " ")}
      {gsub(/@KEY_EXCHANGE@/, key_exchange)}
      !/@SERVER_IP@/ {print; next}
      {for (i = 1; i <= count; i++) {line = $0; gsub(/@SERVER_IP@/, address[i], line); print line}}' "$WORK/$file" |
      install -m 644 /dev/stdin "$WORK/mesh/$file"
  done
}

# start_mesh_proxy PROGRAM POD [SIDECAR_CONFIG]
start_mesh_proxy() {
  local name=$1-$2 config=$WORK/mesh/$1-mesh command
  [[ $2 != server ]] || config+=-inbound
  case $1 in
    ours)
      rm -rf "${WORK:?}/$name"
      mkdir -m 777 "$WORK/$name"
      cp -a "$WORK/mesh/identity" "$WORK/$name"
      # The operator passes `Transparent` for `capture: Redirect`.
      command=(env "POD_IP=${POD_IP[$2]}" "${SIDECAR_WRAPPER[@]}" "$WORK/sidecar" run --config "${3:-$WORK/mesh/sidecar-mesh.yaml}"
        --threads "$THREADS" --state-dir "$WORK/$name" --mesh Transparent)
      ;;
    haproxy) command=("${HAPROXY[@]}" -db -f "$config.cfg") ;;
    envoy) command=("$WORK/envoy" -c "$config.yaml" "${ENVOY_FLAGS[@]}") ;;
  esac
  start_in "$name" proxy "$name" "${command[@]}"
}

# await_mesh_proxy PROGRAM POD
await_mesh_proxy() {
  if [[ $1 == ours ]]; then
    await_sidecar "$1-$2"
  else
    await "$1-$2" is_peer_listening "$1-$2"
  fi
  require_unprivileged "$1-$2"
}

# await_sidecar NAME
await_sidecar() { await "$1" in_namespace "$1" curl -sf --noproxy '*' --max-time 2 -o /dev/null http://127.0.0.1:15470/ready; }

is_peer_listening() { [[ -n $(in_namespace "$1" ss -Hltn 'sport = 18082 or sport = 28082') ]]; }

# require_mesh_tls PROGRAM: aborts unless the server's proxy asks for a certificate, and selects the same cipher
# and key exchange as the sidecar. The system's OpenSSL may be too old to offer ML-KEM.
require_mesh_tls() {
  local output key_exchange port=8080 identity=$WORK/mesh/identity
  [[ $1 != ours ]] || port=15472
  output=$(in_namespace "$1-node" timeout 30 "${NGINX%/*}/openssl" s_client -connect "${SERVER_IPS[0]}:$port" -state \
    -cert "$identity/tls.crt" -key "$identity/tls.key" \
    -ciphersuites "$TLS13_CIPHER:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256" 2>&1 </dev/null | tr -d '\0') || true
  [[ $output == *"read server certificate request"* && $output == *"TLSv1.3, Cipher is $TLS13_CIPHER"* ]] ||
    die "$1 does not use mutual TLS 1.3 with $TLS13_CIPHER: $(grep -E 'Cipher is|error' <<<"$output")"
  key_exchange=$(sed -nE '/^(Negotiated TLS1.3 group|Peer Temp Key): (\w+).*/{s//\2/p;q}' <<<"$output")
  [[ $key_exchange == "${MESH_KEY_EXCHANGE:=$key_exchange}" ]] || die "$1 uses $key_exchange instead of $MESH_KEY_EXCHANGE"
  echo "$key_exchange" >"$WORK/key-exchange"
}

# call_from PROGRAM POD CLIENT [FLAG]...: runs `calls` against the Service.
call_from() {
  local ip=$SERVICE_IP port=8080
  [[ $1 != direct ]] || ip=${SERVER_IPS[0]}
  case $3 in
    unary | download | upload) port=8081 ;;
    pingpong | connect | bulk) port=8082 ;;
  esac
  in_namespace "$1-$2" "${AS_NOBODY[@]}" "$WORK/calls" "$3" "$ip:$port" -duration "${LOAD_SECONDS}s" "${@:4}" ||
    { [[ $1 == direct ]] || tail -n 5 "$WORK/$1"-{"$2",server}.log >&2; die "calls $3 failed through $1"; }
}

# run_calls PROGRAM CLIENT [FLAG]...: sets CPU_US for both proxies, and RESULT to the numbers that `calls` prints.
run_calls() {
  local output
  [[ $1 == direct ]] || cpu_begin "$1-client" "$1-server"
  output=$(call_from "$1" client "${@:2}")
  [[ $1 == direct ]] || cpu_end
  read -ra RESULT <<<"$output"
}

cpu_per_call() { divide "$CPU_US" "${RESULT[0]}"; }

# each_round DESCRIPTION FUNCTION [direct]: calls `FUNCTION PROGRAM ROUND` for each program, in rotating order.
each_round() {
  local round program
  for ((round = 1; round <= ROUNDS; round++)); do
    say "mesh hop, $1, round $round of $ROUNDS"
    for program in $(rotate "$round" "${MESH_PROGRAMS[@]}" "${@:3}"); do "$2" "$program" "$round"; done
  done
}
