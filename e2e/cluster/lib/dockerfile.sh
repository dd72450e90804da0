# shellcheck shell=bash
# Builds inside the Dockerfile, so that the demo needs no compiler or package manager on this machine.

# Prints where the demo compiles: `container` or `host`. A source cluster needs the host's tools in any case.
choose_demo_build() {
  if [[ -n ${DEMO_BUILD:-} ]]; then
    echo "$DEMO_BUILD"
  elif ! is_linux; then
    echo container
  elif [[ -z ${IMAGES_BIN:-} && $(choose_provider) != source ]] && { ! have cargo || [[ $(choose_builder) == docker ]]; }; then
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

# Prints conda's name for this machine's platform, or nothing if it has no clients.
conda_platform() {
  case $(uname -s)/$(host_architecture) in
    Darwin/amd64) echo osx-64 ;;
    Darwin/arm64) echo osx-arm64 ;;
    Linux/amd64) echo linux-64 ;;
    Linux/arm64) echo linux-aarch64 ;;
  esac
}

# describe_unavailable_client NAME: prints what to install, unless conda-forge has the client for this machine.
describe_unavailable_client() {
  case $1/$(conda_platform) in
    kubectl/linux-64 | kubectl/osx-arm64 | helm/?*) ;;
    kubectl/*) echo "kubectl cannot be downloaded for this machine: install it from https://kubernetes.io/docs/tasks/tools" ;;
    *) echo "Helm cannot be downloaded for this machine: install version 3.8 or newer from https://helm.sh" ;;
  esac
}

# export_clients NAME...: downloads kubectl, Helm or both for this machine, and prints their directory.
export_clients() {
  local platform directory name fault
  platform=$(conda_platform)
  # Docker from Snap cannot write to hidden directories, such as the cache.
  directory=$IMAGES/clients/$platform
  for name in "$@"; do
    [[ ! -x $directory/$name ]] || continue
    fault=$(describe_unavailable_client "$name")
    [[ -z $fault ]] || die "$fault"
    say "downloading $name; to skip this, install it yourself"
    export_stage clients "$directory/part" --build-arg "CONDA_PLATFORM=$platform" --build-arg "CLIENT=$name"
    mv "$directory/part/$name" "$directory"
  done
  rm -rf "${directory:?}/bin"
  mkdir "$directory/bin"
  for name in "$@"; do ln -s "../$name" "$directory/bin/$name"; done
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
