# shellcheck shell=bash
# Chooses between the user's kubectl and Helm and the pinned ones.

# install_missing_clients NAME...: installs those that are missing or too old, and prints their directory. Prints
# nothing if the user has them all.
install_missing_clients() {
  local name missing=()
  for name in "$@"; do has_client "$name" || missing+=("$name"); done
  ((${#missing[@]})) || return 0
  if [[ $(choose_demo_build) == container ]]; then
    export_clients "${missing[@]}"
  else
    "$HERE/tools/build" "${missing[@]}"
  fi
}

has_client() {
  have "$1" && { [[ $1 != helm ]] || is_at_least "$(helm version --short 2>/dev/null)" v3.8; }
}

# is_at_least VERSION MINIMUM
is_at_least() { printf '%s\n' "${2#v}" "${1#v}" | sort -c -t . -k 1,1n -k 2,2n -k 3,3n 2>/dev/null; }
