# shellcheck shell=bash
# The kind provider, used if kind and a container engine are available.

KIND_NODE=$KIND_CLUSTER-control-plane

# Daemonless engines leave one process running per container, which must not inherit the lock.
kind_up() {
  require_kind
  mkdir -p "$RUN_DIR/log"
  # Otherwise, `down` would take a failed start for the remains of a source cluster.
  save_provider kind
  # kind also lists a cluster whose node is stopped, or whose creation was interrupted.
  if ! kind get clusters 2>/dev/null | grep -qFx "$KIND_CLUSTER"; then
    kind_create
  elif [[ -f $RUN_DIR/created ]]; then
    "$ENGINE" start "$KIND_NODE" >/dev/null 9>&- || die "failed to start $KIND_NODE" "run 'make cluster-down', and try again"
    kind export kubeconfig --name "$KIND_CLUSTER" --kubeconfig "$RUN_DIR/kubeconfig" >&2
  else
    say "the creation of the kind cluster $KIND_CLUSTER did not finish, so it is deleted"
    kind_delete
    kind_create
  fi
  await 180 "the API server and the node" kind_is_ready ||
    die "the kind cluster is not ready" "see '$ENGINE logs $KIND_NODE', or run 'make cluster-down' and try again"
  # The cluster only has IPv4. The route is in the node's container, and is removed with it.
  add_unreachable_route "$POD_RANGE_IPV4" kind_exec
  load_images
}

# Sets ENGINE.
require_kind() {
  have kind || die "kind is missing" "install kind: see https://kind.sigs.k8s.io"
  ENGINE=$(choose_engine) || die "$(describe_engine_fault)"
}

kind_create() {
  say "creating the kind cluster $KIND_CLUSTER; kind pulls its node image (about 400 MB) the first time"
  # After `kind delete cluster`, these still describe the deleted one.
  rm -rf "$RUN_DIR/created" "$RUN_DIR/loaded"
  kind create cluster --name "$KIND_CLUSTER" --kubeconfig "$RUN_DIR/kubeconfig" >&2 9>&-
  : >"$RUN_DIR/created"
}

kind_delete() {
  rm -f "$RUN_DIR/created"
  kind delete cluster --name "$KIND_CLUSTER" --kubeconfig "$RUN_DIR/kubeconfig" >&2
}

kind_down() {
  require_kind
  kind_delete
  rm -rf "$RUN_DIR"
}

# Uses the node's kubectl, because this machine may have none yet.
kind_is_ready() {
  local kubectl=(kubectl --kubeconfig /etc/kubernetes/admin.conf --request-timeout=5s)
  kind_exec "${kubectl[@]}" get --raw /readyz && kind_exec "${kubectl[@]}" wait nodes --all --for condition=Ready --timeout=1s
}

kind_status() {
  require_kind
  { [[ -f $RUN_DIR/created ]] && kind_is_ready; } >/dev/null 2>&1 ||
    die "the kind cluster is stopped or not ready" "start it with e2e/cluster/up"
}

# kind_exec COMMAND...: runs the command in the node's container.
kind_exec() { "${ENGINE:-$(choose_engine)}" exec "$KIND_NODE" "$@"; }

# Stops or starts the API server by moving its static pod manifest.
kind_apiserver() {
  local from=/etc/kubernetes/manifests to=/etc/kubernetes
  [[ $1 == stop ]] || { from=/etc/kubernetes to=/etc/kubernetes/manifests; }
  kind_exec sh -c "test ! -f $from/kube-apiserver.yaml || mv $from/kube-apiserver.yaml $to/"
}
