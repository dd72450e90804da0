# shellcheck shell=bash
# Finds the container engine, or says what keeps it from working.

have_engine() { have docker || have podman; }

# Checks that the container engine is running, not just that its client is installed.
engine_responds() { succeeds_within 20 "$1" info; }

# Prints the engine that works, as kind chooses it. Fails if there is none.
choose_engine() {
  if engine_responds docker; then echo docker; else engine_responds podman && echo podman; fi
}

# Prints why Docker does not work, and the remedy. Prints nothing if it works.
describe_docker_fault() {
  local errors
  if ! have docker; then
    echo "Docker is missing: see https://docs.docker.com/get-started/get-docker"
    return
  fi
  errors=$(mktemp)
  if succeeds_within 20 save_docker_errors "$errors"; then
    :
  elif grep -qi 'permission denied' "$errors"; then
    echo "you have no permission to use Docker: add your account to the group docker, and log in again"
  else
    echo "Docker does not respond: start Docker, and check that 'docker info' works"
  fi
  rm -f "$errors"
}

# Replaces its subshell, so that a timeout ends the client too.
save_docker_errors() { exec docker info 2>"$1"; }

# Prints why kind has no engine, and the remedy.
describe_engine_fault() {
  if have podman && ! have docker; then
    echo "Podman does not respond: start it, and check that 'podman info' works"
  else
    describe_docker_fault
  fi
}
