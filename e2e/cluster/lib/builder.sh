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

# make_busybox_root DIR: creates a root file system with busybox and a symlink for each applet.
make_busybox_root() {
  local applet
  is_static /bin/busybox || die "/bin/busybox is missing or dynamically linked, and the images have no libraries" "install busybox-static"
  mkdir -p "$1/bin" "$1/tmp"
  chmod 1777 "$1/tmp"
  install -m 755 /bin/busybox "$1/bin/busybox"
  for applet in $(/bin/busybox --list); do
    [[ $applet == busybox ]] || ln -sf busybox "$1/bin/$applet"
  done
}

# make_program_root DIR PROGRAM...: creates a root file system with busybox, a user, and the programs and their
# shared libraries at their original paths.
make_program_root() {
  make_busybox_root "$1"
  ldd "${@:2}" | awk '$2 == "=>" {print $3} $2 ~ /^\(/ && $1 ~ /^\// {print $1}' | sort -u |
    xargs cp -L --parents -t "$@"
  mkdir -p "$1/etc"
  # The loader needs its cache to find libraries outside the standard directories.
  cp /etc/ld.so.cache "$1/etc"
  echo 'app:x:65532:65532::/tmp:/bin/sh' >"$1/etc/passwd"
  echo 'hosts: files dns' >"$1/etc/nsswitch.conf"
}

# Installs this distribution's PostgreSQL unless a version is present, and prints its directory.
install_postgres() {
  local programs=(/usr/lib/postgresql/*/bin/initdb)
  if [[ ! -e ${programs[0]:-} ]]; then
    "$REPO/hack/install-packages" postgresql >&2 || return
    programs=(/usr/lib/postgresql/*/bin/initdb)
  fi
  echo "${programs[-1]%/bin/initdb}"
}

# add_postgres_files DIR POSTGRES: adds the data files of that version, and a path without its number for the PATH.
add_postgres_files() {
  cp -rL --parents -t "$1" "/usr/share/postgresql/${2##*/}"
  ln -s "${2##*/}" "$1/usr/lib/postgresql/current"
}
