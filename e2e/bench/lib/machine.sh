# shellcheck shell=bash
# Checks the machine's prerequisites and describes it for the report.

PACKAGES=(nginx-light:nginx wrk iproute2:ip nftables:nft procps:sysctl redis-server nghttp2-client:h2load curl openssl python3 gcc
  strace valgrind)

# kube-proxy's rules make the kernel track every connection, on loopback too.
require_no_cluster() {
  local status
  status=$(env -u KUBECONFIG "$REPO/e2e/cluster/control" status 2>/dev/null) || true
  if [[ $status == *" running, pid "* || $status == "kind cluster"* ]]; then
    die "the test cluster is up: kube-proxy's rules slow down loopback traffic, and its components use CPU" "stop it with e2e/cluster/down"
  fi
  if have nft && [[ $(nft list tables 2>/dev/null) == *kube-proxy* ]]; then
    die "this machine has kube-proxy rules, so the kernel tracks every loopback connection" "run on a machine that is not a Kubernetes node"
  fi
}

require_packages() {
  PATH=$PATH:/usr/sbin
  "$REPO/hack/install-packages" "${PACKAGES[@]}" || die "packages are missing (see above)"
}

# enter_namespace ARGUMENTS...: restarts the script in its own network namespace, where loopback can use CUBIC
# without a change to the machine. Sets CONGESTION_CONTROL.
enter_namespace() {
  local host
  if [[ -n ${BENCH_HOST_NETNS:-} ]]; then
    [[ ! $BENCH_HOST_NETNS -ef /proc/self/ns/net && -e $BENCH_HOST_NETNS ]] || die "BENCH_HOST_NETNS is internal" "unset it"
    ip link set lo up
    use_cubic_on_loopback env
    CONGESTION_CONTROL=cubic
  elif can_create_pods; then
    exec {host}</proc/self/ns/net
    BENCH_HOST_NETNS=/proc/$$/fd/$host exec unshare --net "$BENCH/run" "$@"
  else
    CONGESTION_CONTROL=$(sysctl -n net.ipv4.tcp_congestion_control)
  fi
}

# require_binaries CASES...: builds the binaries exactly as `make image` does.
require_binaries() {
  local name binaries=(sidecar streams workload)
  for name in "$@"; do
    [[ -n ${RUST_CASES[$name]:-} ]] || continue
    binaries+=(operator bench)
    break
  done
  SIDECAR=${BENCH_BIN:-}
  if [[ -z $SIDECAR ]]; then
    (cd "$REPO" && "${ON_HOST[@]}" cargo build --release --locked --workspace --no-default-features "${binaries[@]/#/--bin=}" >&2)
    SIDECAR=$TARGET/$(rustc -vV | sed -n 's/^host: //p')/release
  fi
  [[ ! -d $SIDECAR ]] || SIDECAR+=/sidecar
  STREAMS=${SIDECAR%/*}/streams
  [[ -x $SIDECAR ]] || die "$SIDECAR is missing or not executable"
  ENVOY=$("${ON_HOST[@]}" "$REPO/hack/tool" envoy) || die "Envoy cannot be installed (see above)"
  NGINX=$("${ON_HOST[@]}" "$REPO/hack/tool" nginx) || die "nginx cannot be installed (see above)"
  VALKEY=$("${ON_HOST[@]}" "$REPO/hack/tool" valkey-server) || die "Valkey cannot be installed (see above)"
}

install_conda_peers() {
  copy_from_conda nginx "${NGINX%/bin/*}" sbin/nginx lib/nginx/modules/ngx_stream_module.so
  copy_from_conda valkey "${VALKEY%/bin/*}" bin/valkey-server
}

# copy_from_conda NAME PREFIX PROGRAM [FILE]...: copies a program and its libraries to $WORK/conda/NAME,
# because the unprivileged user may not be able to read the tool cache.
copy_from_conda() {
  local file libraries
  mapfile -t libraries < <(ldd "$2/$3" | sed -n 's|.* => .*/\.\./\(lib/[^ ]*\) .*|\1|p')
  for file in "${@:3}" "${libraries[@]}"; do install -D -m 755 "$2/$file" "$WORK/conda/$1/$file"; done
}

describe_machine() {
  local load
  read -r load _ </proc/loadavg
  {
    echo "- **Run:** $(date -u '+%Y-%m-%d %H:%M UTC'), $(nproc) CPUs, Linux $(uname -r) with $CONGESTION_CONTROL, load average $load"
    describe_programs
  } | tee "$RESULTS/report.md"
  awk -v load_average="$load" -v processors="$(nproc)" 'BEGIN {exit !(load_average > processors / 4)}' && say "the machine is not idle (load average $load): only trust ratios with a narrow spread"
  CPU_TICKS_AT_START=$(read_cpu_ticks)
}

describe_programs() {
  local origin="a prebuilt binary"
  [[ -n ${BENCH_BIN:-} ]] || origin="commit $(git -C "$REPO" rev-parse --short HEAD 2>/dev/null || echo unknown)$(dirty_suffix)"
  echo "- **Sidecar:** $origin, with rustls $(grep -aoE -m 1 '/rustls-[0-9.]+' "$SIDECAR" | sed -n '1s/.*-//p')"
  "${HAPROXY[@]}" -vv | awk '/^HAProxy version/ {version = $3} /^Running on .*SSL.* version/ {sub(/.*: /, ""); print "- **HAProxy:**", version, "with", $1, $2}'
  "$NGINX" -V 2>&1 | awk -F / '/^nginx version/ {version = $2} sub(/^built.* with OpenSSL /, "") {sub(/ .*/, ""); print "- **nginx:**", version, "with OpenSSL", $0}'
  "$ENVOY" --version | awk -F / 'sub(/.*version: /, "") {print "- **Envoy:**", $2, "with", $NF}'
  "$VALKEY" --version | sed 's/.* v=\([^ ]*\).*/- **Valkey:** \1/'
  redis-server --version | sed 's/.* v=\([^ ]*\).*/- **Redis:** \1/'
}

dirty_suffix() {
  git -C "$REPO" diff --quiet HEAD -- crds operator sidecar 2>/dev/null || echo " with uncommitted changes"
}

# Prints the total CPU ticks and the ticks stolen by the hypervisor.
read_cpu_ticks() { awk '$1 == "cpu" {for (i = 2; i <= 9; i++) total += $i; print total, $9}' /proc/stat; }

report_steal_time() {
  awk -v before="$CPU_TICKS_AT_START" -v after="$(read_cpu_ticks)" 'BEGIN {
    split(before, b)
    split(after, a)
    elapsed = a[1] - b[1]
    printf("- **CPU steal time:** %.1f%%\n", elapsed ? 100 * (a[2] - b[2]) / elapsed : 0)
  }'
}
