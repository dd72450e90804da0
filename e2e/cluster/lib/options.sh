# shellcheck shell=bash
# The options of a source cluster: its IP families and its number of nodes. `up` saves them in the run directory, so
# other scripts do not need the variables.

MAX_NODES=9

has_options() { [[ -n ${CLUSTER_IP_FAMILY:-}${CLUSTER_NODES:-} ]]; }

check_options() {
  [[ ${CLUSTER_IP_FAMILY:-ipv6} == ipv6 ]] ||
    die "unknown CLUSTER_IP_FAMILY=$CLUSTER_IP_FAMILY" "set it to ipv6, or unset it for IPv4 and, if available, IPv6"
  [[ ${CLUSTER_NODES:-1} == [1-$MAX_NODES] ]] || die "invalid CLUSTER_NODES=$CLUSTER_NODES" "use a number from 1 to $MAX_NODES"
  [[ -z ${CLUSTER_IP_FAMILY:-} ]] || has_ipv6 || die "IPv6 is disabled on this machine" "enable it, or unset CLUSTER_IP_FAMILY"
  ! has_options || [[ $(choose_provider) == source ]] ||
    die "CLUSTER_IP_FAMILY and CLUSTER_NODES only apply to a source cluster" "unset KUBECONFIG and run e2e/cluster/down"
}

save_options() {
  ! has_ipv6 || : >"$RUN_DIR/ipv6"
  [[ -z ${CLUSTER_IP_FAMILY:-} ]] || : >"$RUN_DIR/ipv6-only"
  echo "${CLUSTER_NODES:-1}" >"$RUN_DIR/node-count"
}

# Fails if an option is set and the running cluster was started without it.
require_same_options() {
  if [[ ${CLUSTER_NODES:-$(node_count)} != "$(node_count)" ]] || { [[ -n ${CLUSTER_IP_FAMILY:-} ]] && uses_ipv4; }; then
    die "the running cluster has other options" "run e2e/cluster/down first"
  fi
}

# Succeeds if IPv6 is enabled for new interfaces.
has_ipv6() { [[ $(cat /proc/sys/net/ipv6/conf/default/disable_ipv6 2>/dev/null) == 0 ]]; }

uses_ipv4() { [[ ! -f $RUN_DIR/ipv6-only ]]; }
uses_ipv6() { [[ -f $RUN_DIR/ipv6 ]]; }

# for_primary_family IPV4 IPV6: prints the value for the cluster's primary IP family.
for_primary_family() {
  if uses_ipv4; then echo "$1"; else echo "$2"; fi
}

# per_ip_family IPV4 IPV6: prints the values for the cluster's IP families, separated by a comma.
per_ip_family() {
  if uses_ipv4 && uses_ipv6; then echo "$1,$2"; else for_primary_family "$1" "$2"; fi
}
