# shellcheck shell=bash
# shellcheck source-path=SCRIPTDIR
LIB=$(dirname "${BASH_SOURCE[0]}")
# macOS reads these too, so hack/check-portable holds them to Bash 3.2.
source "$LIB/common.sh"
source "$LIB/builder.sh"
source "$LIB/clients.sh"
source "$LIB/dockerfile.sh"
source "$LIB/engine.sh"
source "$LIB/kind.sh"
source "$LIB/load.sh"
source "$LIB/options.sh"
source "$LIB/provider.sh"
source "$LIB/registry.sh"
source "$LIB/unreachable.sh"
if is_linux; then
  source "$LIB/clean.sh"
  source "$LIB/configuration.sh"
  source "$LIB/inside.sh"
  source "$LIB/nodes.sh"
  source "$LIB/packages.sh"
  source "$LIB/partition.sh"
  source "$LIB/pki.sh"
  source "$LIB/process.sh"
  source "$LIB/rootfs.sh"
  source "$LIB/source.sh"
fi
