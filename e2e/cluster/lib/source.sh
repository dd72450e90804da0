# shellcheck shell=bash
# One node from source. Order up: etcd, API server, controllers, containerd, kubelet, kube-proxy, CoreDNS; down is the reverse.

NODE=node1
TOOL_GROUPS=(api node helm)
PORTS=(2379 2380 6443 10248 10249 10250 10256 10257 10259)

source_up() {
  ((EUID == 0)) || die "a cluster from source runs containers, which needs root" "run as root, install kind and a container engine, or set KUBECONFIG to a cluster of yours"
  mkdir -p "$RUN/log"
  if source_running; then
    say "it is up"
  else
    announce "${TOOL_GROUPS[@]}"
    install_packages
    BIN=$("$HERE/tools/build" "${TOOL_GROUPS[@]}")
    "$HERE/node-images/build" "$BIN"
    start_node
  fi
  # Also for a node that was already running: a restart of the machine's network removes the routes.
  add_unreachable_routes
  load_images
}

start_node() {
  local began=$SECONDS
  if parts_left; then
    say "parts of it are running: starting those that are not"
    start_parts && say "up again after $((SECONDS - began)) s" && return 0
    say "that did not help: from the start"
  fi
  source_clean
  mkdir -p "$RUN/log"
  remember_provider source
  local port
  for port in "${PORTS[@]}"; do require_free_port "$port"; done
  require_room
  NODE_IP=$(node_address 4 192.0.2.1)
  [[ -n $NODE_IP ]] || die "this machine has no IPv4 address but loopback"
  echo "$NODE_IP" >"$RUN/node-ip"
  ! has_ipv6 || : >"$RUN/ipv6"
  echo "$BIN" >"$RUN/bin"
  make_pki
  write_configuration
  prepare_network
  start_parts || die "the cluster did not come up; its logs are in $RUN/log" "'e2e/cluster/down' removes what is left"
  say "up after $((SECONDS - began)) s"
}

# A node starts no pods where less than a hundredth of the disk is free; images, containers and logs take up to 3 GiB.
require_room() {
  local size free
  read -r size free < <(df --output=size,avail --block-size=1M "$RUN" | tail -1)
  ((free > size / 100 + 3072)) || die "only $free MiB are free on the disk of $RUN" "free 3 GiB more than a hundredth of it"
}

# node_address FAMILY FAR-AWAY: the address of this machine that others can use, if it has one: clients inside pods reach the API server by it.
node_address() {
  local address
  address=$(ip "-$1" route get "$2" 2>/dev/null | sed -n 's/.* src \([^ ]*\).*/\1/p' | head -1)
  case $address in
    "" | 127.* | ::1 | fe80:*) ip "-$1" -br address show scope global | awk '$2 == "UP" {sub("/.*", "", $3); print $3; exit}' ;;
    *) echo "$address" ;;
  esac
}

# Whether new links of this machine have IPv6.
has_ipv6() { [[ $(cat /proc/sys/net/ipv6/conf/default/disable_ipv6 2>/dev/null) == 0 ]]; }

# families IPV4 IPV6: both with a comma between, or only the first in a cluster without IPv6.
families() {
  if [[ -f $RUN/ipv6 ]]; then echo "$1,$2"; else echo "$1"; fi
}

use_run() {
  BIN=$(<"$RUN/bin")
  NODE_IP=$(<"$RUN/node-ip")
}

kube() { "$BIN/kubectl" --kubeconfig="$RUN/kubeconfig" --request-timeout=10s "$@"; }

api_ready() { kube get --raw /readyz; }
node_ready() { [[ $(kube get node "$NODE" -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}') == True ]]; }
dns_ready() { [[ $(kube -n kube-system get deployment coredns -o 'jsonpath={.status.readyReplicas}') == 1 ]]; }
containerd_ready() { "$BIN/ctr" -a "$RUN/containerd.sock" version; }
account_ready() { kube -n default get serviceaccount default; }

PARTS=(etcd apiserver controller-manager scheduler containerd kubelet proxy)

source_running() {
  [[ -f $RUN/bin ]] || return 1
  use_run
  local part
  for part in "${PARTS[@]}"; do alive "$part" || return 1; done
  api_ready >/dev/null 2>&1 && node_ready 2>/dev/null && dns_ready 2>/dev/null
}

# Etcd, containerd and kubelet hold the state: with all three alive the others can be started again.
parts_left() {
  [[ -f $RUN/bin && $(<"$RUN/bin") == "$BIN" ]] || return 1
  use_run
  alive etcd && alive containerd && alive kubelet
}

start_parts() {
  start_etcd
  start_apiserver
  await_part 60 apiserver api_ready || return 1
  start_controller_manager
  start_scheduler
  start_containerd
  await_part 30 containerd containerd_ready || return 1
  import_node_images
  start_kubelet
  start_proxy
  await_part 60 kubelet node_ready || return 1
  await_part 30 controller-manager account_ready || return 1
  kube apply -f "$HERE/manifests/coredns.yaml" >/dev/null || return 1
  await 60 "DNS" dns_ready || { kube -n kube-system describe pods | tail -15 >&2; return 1; }
  weigh_pods
}

# All containers share one control group, which has the weight of one process. Here they also share the cores with the parts of the
# cluster, each of which weighs as much: unless the group weighs as much as four, requests and probes in pods wait seconds for a core.
# Much more starves the API server instead. The group is there once a pod runs.
weigh_pods() {
  local v1=/sys/fs/cgroup/cpu/k8s.io/cpu.shares v2=/sys/fs/cgroup/k8s.io/cpu.weight
  if [[ -w $v1 ]]; then
    echo 4096 >"$v1"
  elif [[ -w $v2 ]]; then
    echo 400 >"$v2"
  else
    say "the pods' share of the CPU cannot be set: scenarios may time out on a busy machine"
  fi
}

start_etcd() {
  start etcd node-etcd --data-dir "$RUN/etcd" --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
    --listen-peer-urls http://127.0.0.1:2380 --unsafe-no-fsync --log-level warn
}

start_apiserver() {
  start apiserver kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address="$NODE_IP" --secure-port=6443 \
    --tls-cert-file="$RUN/pki/apiserver.crt" --tls-private-key-file="$RUN/pki/apiserver.key" --client-ca-file="$RUN/pki/ca.crt" \
    --kubelet-client-certificate="$RUN/pki/admin.crt" --kubelet-client-key="$RUN/pki/admin.key" \
    --kubelet-certificate-authority="$RUN/pki/ca.crt" --kubelet-preferred-address-types=InternalIP \
    --service-account-issuer=https://kubernetes.default.svc --service-account-key-file="$RUN/pki/sa.pub" \
    --service-account-signing-key-file="$RUN/pki/sa.key" --service-cluster-ip-range="$(families 10.96.0.0/16 fd00:10:96::/112)" \
    --authorization-mode=Node,RBAC --allow-privileged=true \
    --audit-policy-file="$HERE/manifests/audit.yaml" --audit-log-path="$RUN/log/audit.log" --audit-log-maxsize=50 --audit-log-maxbackup=1
}

# There is one of each, so that they need no leader election and outlive an API server that a test stops.
start_controller_manager() {
  start controller-manager kube-controller-manager --kubeconfig="$RUN/controller-manager.conf" --leader-elect=false \
    --service-account-private-key-file="$RUN/pki/sa.key" --root-ca-file="$RUN/pki/ca.crt" --use-service-account-credentials=true \
    --cluster-signing-cert-file="$RUN/pki/ca.crt" --cluster-signing-key-file="$RUN/pki/ca.key" --node-monitor-grace-period=5m
}

start_scheduler() { start scheduler kube-scheduler --kubeconfig="$RUN/scheduler.conf" --leader-elect=false; }

start_containerd() { start containerd containerd --config "$RUN/containerd.toml"; }

start_kubelet() {
  local ipv6=
  [[ ! -f $RUN/ipv6 ]] || ipv6=$(node_address 6 2001:db8::1)
  start kubelet kubelet --config="$RUN/kubelet.yaml" --kubeconfig="$RUN/kubelet.conf" --hostname-override="$NODE" \
    --node-ip="$NODE_IP${ipv6:+,$ipv6}" --root-dir="$RUN/kubelet"
}

start_proxy() { start proxy kube-proxy --config="$RUN/proxy.yaml"; }
