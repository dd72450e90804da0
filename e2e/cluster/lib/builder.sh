# shellcheck shell=bash
# Builds a container image archive with the first working builder.

choose_builder() {
  if have docker && engine_responds docker && docker buildx version >/dev/null 2>&1; then
    echo docker
  elif have podman && engine_responds podman; then
    echo podman
  elif have buildah; then
    echo buildah
  fi
}

# build_image BUILDER NAME:TAG TAR ARGS-AND-CONTEXT...     IMAGE_FORMAT=oci for an OCI archive
# If NAME starts with localhost/, a Docker archive also gets the name without that prefix.
build_image() {
  local builder=$1 name=$2 tar=$3 log=$3.log archive=${IMAGE_FORMAT:-docker}-archive short_name=docker.io/library/${2#localhost/}
  shift 3
  [[ $name == localhost/* ]] || name=$short_name
  local names=("$name")
  [[ $name == "$short_name" || $archive == oci-archive ]] || names+=("$short_name")
  rm -f "$tar" "$tar.part"
  case $builder in
    docker)
      if [[ $archive == oci-archive ]]; then
        docker buildx build --provenance=false --output "type=oci,dest=$tar.part" -t "$name" "$@" >"$log" 2>&1
      else
        docker buildx build --provenance=false --load "${names[@]/#/--tag=}" "$@" >"$log" 2>&1 &&
          docker save -o "$tar.part" "${names[@]}" >>"$log" 2>&1
      fi
      ;;
    podman)
      podman build "${names[@]/#/--tag=}" "$@" >"$log" 2>&1 &&
        podman save --format "$archive" -o "$tar.part" "${names[@]}" >>"$log" 2>&1
      ;;
    buildah)
      with_buildah bud --isolation chroot --layers=false -t "$name" "$@" >"$log" 2>&1 &&
        with_buildah push "$name" "$archive:$tar.part:$name" >>"$log" 2>&1 &&
        { ((${#names[@]} == 1)) || add_archive_name "$tar.part" "$short_name" >>"$log" 2>&1; }
      ;;
  esac || { tail -20 "$log" >&2; die "failed to build $name with $builder; see $log"; }
  [[ $builder != buildah ]] || with_buildah rmi "$name" >>"$log" 2>&1 || true
  mv "$tar.part" "$tar"
  rm -f "$log"
}

# add_archive_name TAR NAME:TAG: adds a name to a Docker archive, because buildah can only write one.
add_archive_name() (
  contents=$(mktemp -d)
  trap 'rm -rf "$contents"' EXIT
  tar xf "$1" -C "$contents" &&
    sed -i "s|\"RepoTags\":\[[^]]*|&,\"$2\"|" "$contents/manifest.json" &&
    (cd "$contents" && tar c -- *) >"$1"
)

# Runs buildah with separate storage, which works inside containers and VMs and does not touch the user's
# images.
with_buildah() {
  local command=$1
  shift
  buildah --root "$CACHE/buildah" --runroot "$CACHE/buildah-run" --storage-driver vfs "$command" "$@"
}
