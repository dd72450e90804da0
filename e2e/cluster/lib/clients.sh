# shellcheck shell=bash
# Chooses between the user's kubectl and Helm and the pinned ones.

# install_missing_clients NAME...: installs those that are missing or too old, and prints their directory. Prints
# nothing if the user has them all.
install_missing_clients() {
  local name missing=()
  for name in "$@"; do has_client "$name" || missing+=("$name"); done
  ((${#missing[@]} == 0)) || "$HERE/tools/build" "${missing[@]}"
}

has_client() {
  have "$1" && { [[ $1 != helm ]] || is_at_least "$(helm version --short 2>/dev/null)" v3.8; }
}

# is_at_least VERSION MINIMUM
is_at_least() { printf '%s\n' "$2" "$1" | sort --check=quiet --version-sort; }
