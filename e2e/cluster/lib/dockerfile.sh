# shellcheck shell=bash
# Builds inside the Dockerfile, so that the demo needs no compiler or package manager on this machine.

# Prints where the demo compiles: `container` or `host`. A source cluster needs the host's tools in any case.
choose_demo_build() {
  if [[ -n ${DEMO_BUILD:-} ]]; then
    echo "$DEMO_BUILD"
  elif ! is_linux || [[ -z ${IMAGES_BIN:-} && $(choose_provider) != source && $(choose_builder) == docker ]]; then
    echo container
  else
    echo host
  fi
}

# export_stage STAGE DIR [OPTION]...: builds a stage, and writes its files to DIR.
export_stage() {
  local output command
  case $(choose_builder) in
    docker) command=(docker buildx build --provenance=false) ;;
    podman) command=(podman build) ;;
    *) command=(with_buildah bud --isolation chroot) ;;
  esac
  mkdir -p "$2"
  output=$("${command[@]}" --target "$1" --output "type=local,dest=$2" "${@:3}" "$REPO" 2>&1) ||
    die "failed to build the stage $1 of the Dockerfile:" "$(tail -18 <<<"$output")"
}

# export_clients NAME...: downloads kubectl and Helm for this machine, and prints a directory with the named ones.
export_clients() {
  local platform directory name
  case $(uname -s)/$(host_architecture) in
    Darwin/amd64) platform=osx-64 ;;
    Darwin/arm64) platform=osx-arm64 ;;
    Linux/amd64) platform=linux-64 ;;
    Linux/arm64) platform=linux-aarch64 ;;
    *) die "cannot download $* for this machine" "install kubectl and Helm 3.8 or newer" ;;
  esac
  # Docker from Snap cannot write to hidden directories, such as the cache.
  directory=$IMAGES/clients/$platform
  if [[ ! -d $directory ]]; then
    say "downloading kubectl and Helm; to skip this, install them yourself"
    export_stage clients "$directory.part" --build-arg "CONDA_PLATFORM=$platform"
    mv "$directory.part" "$directory"
  fi
  mkdir -p "$directory/bin"
  for name in "$@"; do ln -sf "../$name" "$directory/bin/$name"; done
  (cd "$directory/bin" && pwd)
}

# Prints the architecture to build for: this machine's if a node has it, because any other is emulated.
node_architecture() {
  local architectures
  architectures=$(kubectl --request-timeout=20s get nodes -o 'jsonpath={.items[*].status.nodeInfo.architecture}') || return
  if [[ -z $architectures || " $architectures " == *" $(host_architecture) "* ]]; then
    host_architecture
  else
    echo "${architectures%% *}"
  fi
}
