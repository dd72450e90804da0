# shellcheck shell=bash
# Pushes image archives to a registry, with the credentials of the builder's `login` command.

# push_image TAR NAME:TAG
push_image() {
  local tar=$1 name=$2 builder image push=(push)
  builder=$(choose_builder)
  # Docker allows plain HTTP on loopback by default.
  ! is_loopback_registry "$name" || [[ $builder == docker ]] || push+=(--tls-verify=false)
  case $builder in
    docker | podman)
      image=$(tar xOf "$tar" manifest.json | sed 's/.*"RepoTags":\["\([^"]*\)".*/\1/') &&
        "$builder" load --input "$tar" && "$builder" tag "$image" "$name" && "$builder" "${push[@]}" "$name"
      ;;
    buildah)
      image=$(with_buildah pull --quiet "docker-archive:$tar") &&
        with_buildah "${push[@]}" "$image" "docker://$name" && with_buildah rmi --force "$image"
      ;;
    *) die "pushing images requires Docker, Podman or Buildah" ;;
  esac >&2 || die "failed to push $name" "check the registry's name, and run '$builder login ${name%%/*}'"
}

is_loopback_registry() { [[ ${1%%/*} =~ ^(localhost|127(\.[0-9]+){3}):[0-9]+$ ]]; }
