# shellcheck shell=bash
# Loads images into the cluster. Archives are tracked by checksum, so each is only imported once.

# load_images [TAR...]: defaults to all archives that `images` has built.
load_images() {
  local tars=("$@") tar sum loaded=$RUN_DIR/loaded
  ((${#tars[@]})) || tars=("$IMAGES"/*.tar)
  mkdir -p "$loaded"
  for tar in "${tars[@]}"; do
    [[ -f $tar ]] || continue
    sum=$(hash_input <"$tar")
    [[ ! -f $loaded/$sum ]] || continue
    say "loading $(basename "$tar")"
    load_tar "$tar" || die "failed to load $tar"
    # This image took over the tag from any older build of the same archive, so mark those as not loaded.
    { grep -lsFx "$(basename "$tar")" "$loaded"/* || true; } | xargs rm -f
    basename "$tar" >"$loaded/$sum"
  done
}

load_tar() {
  case $(choose_provider) in
    source) on_each_node import_image "$(realpath "$1")" ;;
    kind) kind load image-archive "$1" --name "$KIND_CLUSTER" >&2 ;;
    given) die "cannot load images into an external cluster (KUBECONFIG is set)" "push them to a registry that it pulls from; 'make image' writes them to $IMAGES" ;;
  esac
}

import_image() { "$BIN/ctr" -a "$NODE_DIR/containerd.sock" -n k8s.io images import "$1" >>"$RUN_DIR/log/images.log" 2>&1; }

import_node_images() {
  local tar
  for tar in "$(dirname "$BIN")"/images/*.tar; do import_image "$tar" || die "failed to load $tar"; done
  # The examples use the upstream name, which this cluster cannot pull.
  "$BIN/ctr" -a "$NODE_DIR/containerd.sock" -n k8s.io images tag --force docker.io/library/cluster-pause:1 \
    registry.k8s.io/pause:3.10 >>"$RUN_DIR/log/images.log" 2>&1 || die "failed to tag the pause image" "see $RUN_DIR/log/images.log"
}
