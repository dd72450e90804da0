# shellcheck shell=bash
# Starts the backend and the proxies on free ports of 127.0.0.1, with configurations rendered from the
# templates in peers/.

THREADS=2
ENVOY_FLAGS=(--concurrency "$THREADS" --disable-hot-restart --log-level error)
# The cipher that the sidecar selects. Left alone, OpenSSL would select the slower AES-256.
TLS13_CIPHER=TLS_AES_128_GCM_SHA256
# Each name gets a port. Names that share the prefix before the first dash belong to one process, except that
# the sidecar runs once per configuration.
BACKEND_PORTS=(direct direct-2 direct-3 direct-h2 direct-h2-2 direct-h2-3 direct-sink)
PROXY_PORTS=(ours ours-h2 ours-clients haproxy haproxy-splice haproxy-h2 haproxy-clients nginx nginx-clients envoy envoy-h2 floor)
# The command under which sidecars run, if any.
SIDECAR_WRAPPER=()
declare -A PORTS=() ADMIN_PORTS=()
EC_KEY=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes)

# tune_peers CASE: sizes the peers' buffers as their users would for that load. Bulk transfers get the sidecar's
# 128 KiB, and the memory case gets the limit that Envoy recommends for many connections.
tune_peers() {
  BUFFER_BYTES=16384 ENVOY_BUFFER_LIMIT=1048576
  case $1 in
    http-get | http-put | http-clients | l4-bulk-* | mesh-get | mesh-bulk | mesh-distant | aged) BUFFER_BYTES=131072 ;;
    http-memory) ENVOY_BUFFER_LIMIT=32768 ;;
  esac
}

# Allocates ports and starts the backend. One nginx listens on six ports, which gives each proxy three
# backends per protocol.
prepare_http() {
  local name
  for name in "${BACKEND_PORTS[@]}" "${PROXY_PORTS[@]}"; do
    free_port
    PORTS[$name]=$PORT
  done
  [[ -f $WORK/backend.pem ]] || install_files
  render_config backend.conf
  start_nginx backend backend.conf
  await_response backend "${PORTS[direct]}" /small
}

# Copies binaries and test files to where the unprivileged user can read them.
install_files() {
  install -m 755 "$SIDECAR" "$WORK/sidecar"
  install -m 755 "$ENVOY" "$WORK/envoy"
  mkdir -p "$WORK/files"
  head -c $((64 * 1024 * 1024)) /dev/zero | tr '\0' 'x' >"$WORK/files/large"
  make_certificates
}

# Creates a CA and a backend certificate signed by it.
make_certificates() {
  openssl req -x509 "${EC_KEY[@]}" -days 30 -keyout "$WORK/ca.key" -out "$WORK/ca.pem" -subj "/CN=bench CA" >"$WORK/openssl.log" 2>&1 ||
    { cat "$WORK/openssl.log" >&2; die "failed to create the CA"; }
  chmod 644 "$WORK/ca.pem"
  make_certificate "$WORK/backend" "DNS:localhost,IP:127.0.0.1"
  # HAProxy expects the certificate and the key in one file.
  cat "$WORK/backend.pem" "$WORK/backend.key" >"$WORK/both.pem"
  chmod 644 "$WORK/both.pem"
}

# make_certificate PATH SANS: writes PATH.pem, signed by the CA, and PATH.key.
make_certificate() {
  {
    openssl req -new "${EC_KEY[@]}" -keyout "$1.key" -out "$1.csr" -subj "/CN=localhost" &&
      openssl x509 -req -in "$1.csr" -CA "$WORK/ca.pem" -CAkey "$WORK/ca.key" -CAcreateserial -days 30 -out "$1.pem" \
        -extfile <(printf '%s\n' "subjectAltName=$2" "extendedKeyUsage=serverAuth,clientAuth")
  } >"$WORK/openssl.log" 2>&1 || { cat "$WORK/openssl.log" >&2; die "failed to create a certificate"; }
  chmod 644 "$1.pem" "$1.key"
}

# start_proxies NAMES...: starts the processes that serve NAMES, unless they are running, and verifies their
# responses.
start_proxies() {
  local name
  for name in "$@"; do
    [[ -n ${PID[$(process_of "$name")]:-} ]] || start_proxy "$(process_of "$name")"
  done
  for name in "$@"; do verify_responses "$name"; done
}

start_proxy() {
  case $1 in
    ours*)
      prepare_sidecar "$1"
      start "$1" "${SIDECAR_COMMAND[@]}"
      await_response "$1" "${ADMIN_PORTS[$1]}" /ready
      ;;
    haproxy)
      render_config haproxy.cfg
      start haproxy "${HAPROXY[@]}" -db -f "$WORK/haproxy.cfg"
      await_response haproxy "${PORTS[haproxy]}" /small
      ;;
    nginx)
      render_config nginx.conf
      start_nginx nginx nginx.conf
      await_response nginx "${PORTS[nginx]}" /small
      ;;
    envoy)
      render_config envoy.yaml
      start envoy "$WORK/envoy" -c "$WORK/envoy.yaml" "${ENVOY_FLAGS[@]}"
      await_response envoy "${PORTS[envoy]}" /small
      ;;
    floor)
      start_floor
      await_response floor "${PORTS[floor]}" /small
      ;;
  esac
}

start_floor() {
  [[ -f $WORK/floor ]] || gcc -O2 -pthread -o "$WORK/floor" "$BENCH/floor.c" || die "failed to compile floor.c"
  start floor "$WORK/floor" "${PORTS[floor]}" "${PORTS[direct]}" "$THREADS"
}

# prepare_sidecar NAME: renders the configuration and sets SIDECAR_COMMAND. For example, `ours-h2` uses
# peers/sidecar-h2.yaml.
prepare_sidecar() {
  local file=sidecar${1#ours}.yaml
  render_config "$file"
  free_port
  ADMIN_PORTS[$1]=$PORT
  SIDECAR_COMMAND=("${SIDECAR_WRAPPER[@]}" "$WORK/sidecar" run --config "$WORK/$file" --threads "$THREADS" --admin-address "127.0.0.1:$PORT")
}

# start_nginx NAME CONFIG: starts nginx with a separate directory for its PID file and temporary files.
# Backends are the system's nginx, and proxies are the current release.
start_nginx() {
  local nginx=$WORK/conda/nginx/sbin/nginx
  [[ $1 != backend ]] || nginx=nginx
  mkdir -p "$WORK/$1"
  chmod 777 "$WORK/$1"
  start "$1" "$nginx" -e stderr -p "$WORK/$1" -c "$WORK/$2"
}

# process_of NAME: prints the name of the process that listens on the port NAME.
process_of() {
  case $1 in
    direct*) echo backend ;;
    ours*) echo "$1" ;;
    *) echo "${1%%-*}" ;;
  esac
}

# render_config FILE: copies a template from peers/ and fills in its placeholders. For example,
# @HAPROXY_SPLICE@ becomes the port of haproxy-splice.
render_config() {
  local name placeholder script
  script="s|@THREADS@|$THREADS|g;s|@MAXCONN@|${MAX_CONNECTIONS:-}|g;s|@WORK@|$WORK|g;s|@KIBIBYTE@|$(printf 'x%.0s' {1..1024})|g;s|@MESSAGE@|$(printf 'x%.0s' {1..100})|g"
  script+=";s|@BUFFER_BYTES@|$BUFFER_BYTES|g;s|@ENVOY_BUFFER_LIMIT@|$ENVOY_BUFFER_LIMIT|g;s|@TLS13_CIPHER@|$TLS13_CIPHER|g"
  for name in "${!PORTS[@]}"; do
    placeholder=${name^^}
    script+=";s|@${placeholder//-/_}@|${PORTS[$name]}|g"
  done
  sed -e "$script" "$BENCH/peers/$1" >"$WORK/$1"
  chmod 644 "$WORK/$1"
}

# Aborts unless the proxy returns the same bodies as the backend.
verify_responses() {
  local path expected response
  for path in /small /large; do
    expected=$(body_checksum direct "$path")
    response=$(body_checksum "$1" "$path")
    [[ $response == "$expected" ]] || die "$1 and the backend return different bodies for GET $path (checksum and length: got $response, expected $expected)"
  done
}

body_checksum() { curl -sS --fail --max-time 20 --cacert "$WORK/ca.pem" "$(base_url "$1")$2" | cksum; }

# base_url NAME
base_url() {
  local scheme=http
  [[ $1 != *-clients ]] || scheme=https
  echo "$scheme://127.0.0.1:${PORTS[$1]}"
}
