# shellcheck shell=bash
# The kind provider, used if kind and a container engine are available.

# Daemonless engines leave one process running per container, which must not inherit the lock.
kind_up() {
  mkdir -p "$RUN_DIR/log"
  # Otherwise, `down` would take a failed start for the remains of a source cluster.
  save_provider kind
  if kind get clusters 2>/dev/null | grep -qFx "$KIND_CLUSTER"; then
    kind export kubeconfig --name "$KIND_CLUSTER" --kubeconfig "$RUN_DIR/kubeconfig" >&2
  else
    say "creating the kind cluster $KIND_CLUSTER; kind pulls its node image (about 400 MB) the first time"
    # After `kind delete cluster`, this still lists the images of the deleted one.
    rm -rf "$RUN_DIR/loaded"
    kind create cluster --name "$KIND_CLUSTER" --kubeconfig "$RUN_DIR/kubeconfig" --wait 180s >&2 9>&-
  fi
  # The cluster only has IPv4. The route is in the node's container, and is removed with it.
  add_unreachable_route "$POD_RANGE_IPV4" kind_exec
  load_images
}

kind_down() {
  kind delete cluster --name "$KIND_CLUSTER" --kubeconfig "$RUN_DIR/kubeconfig" >&2
  rm -rf "$RUN_DIR"
}

# kind_exec COMMAND...: runs the command in the node's container.
kind_exec() {
  local engine=docker
  engine_responds docker || engine=podman
  "$engine" exec "$KIND_CLUSTER-control-plane" "$@"
}

# Stops or starts the API server by moving its static pod manifest.
kind_apiserver() {
  local from=/etc/kubernetes/manifests to=/etc/kubernetes
  [[ $1 == stop ]] || { from=/etc/kubernetes to=/etc/kubernetes/manifests; }
  kind_exec sh -c "test ! -f $from/kube-apiserver.yaml || mv $from/kube-apiserver.yaml $to/"
}
