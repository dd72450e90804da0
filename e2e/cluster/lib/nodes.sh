# shellcheck shell=bash
# The nodes of a source cluster. node1 shares a network namespace with the control plane and routes between the
# other nodes, each of which has its own namespace and a veth link to node1.

DISCONNECT_TABLE=sidecar-operator-disconnect

node_count() { cat "$RUN_DIR/node-count" 2>/dev/null || echo 1; }

# on_node NUMBER COMMAND...: runs COMMAND with the NODE variables set for that node.
on_node() {
  local NODE_NUMBER=$1 NODE=node$1 NODE_DIR=$RUN_DIR NODE_SUFFIX='' NODE_EXEC=()
  local NODE_PODS_IPV4=10.244.$(($1 - 1)).0/24 NODE_PODS_IPV6=fd00:10:244:$(($1 - 1))::/64
  if (($1 > 1)); then
    NODE_DIR=$RUN_DIR/$NODE
    NODE_SUFFIX=-$NODE
    NODE_EXEC=(nsenter --net="$NODE_DIR/netns")
  fi
  "${@:2}"
}

# on_each_node COMMAND...: runs COMMAND for one node after another, and stops at the first failure.
on_each_node() {
  local number count status
  count=$(node_count)
  for ((number = 1; number <= count; number++)); do
    # `|| return` would disable errexit within COMMAND.
    on_node "$number" "$@"
    status=$?
    ((status == 0)) || return "$status"
  done
}

# The last node is in zone-b, and all others are in zone-a.
node_zone() {
  if ((NODE_NUMBER < $(node_count))); then echo zone-a; else echo zone-b; fi
}

# Prints the node's addresses, separated by a comma. The first one is in the cluster's primary IP family.
node_ips() {
  if ((NODE_NUMBER > 1)); then
    per_ip_family "10.245.$NODE_NUMBER.2" "fd00:10:245:$NODE_NUMBER::2"
    return
  fi
  local secondary=
  if uses_ipv4 && uses_ipv6; then secondary=$(host_address 6); fi
  echo "$HOST_IP${secondary:+,$secondary}"
}

# Creates the node's network namespace and its link to node1. The namespace is pinned by a bind mount in the run
# directory, so unmounting that directory also removes the link and its routes.
create_node_network() {
  ((NODE_NUMBER > 1)) || return 0
  mkdir -p "$NODE_DIR"
  touch "$NODE_DIR/netns"
  unshare --net="$NODE_DIR/netns" ip link set lo up
  if uses_ipv6; then "${NODE_EXEC[@]}" sh -c 'echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad'; fi
  ip link add "to-$NODE" up type veth peer name uplink netns "$NODE_DIR/netns"
  "${NODE_EXEC[@]}" ip link set uplink up
  if uses_ipv4; then
    route_node "10.245.$NODE_NUMBER." 24 "$NODE_PODS_IPV4" ipv4/ip_forward
  fi
  if uses_ipv6; then
    route_node "fd00:10:245:$NODE_NUMBER::" 64 "$NODE_PODS_IPV6" ipv6/conf/all/forwarding nodad
  fi
}

# route_node LINK-PREFIX PREFIX-LENGTH POD-RANGE FORWARDING-SYSCTL [ADDRESS-FLAG]
route_node() {
  ip address add "${1}1/$2" dev "to-$NODE" "${@:5}"
  "${NODE_EXEC[@]}" ip address add "${1}2/$2" dev uplink "${@:5}"
  ip route add "$3" via "${1}2"
  "${NODE_EXEC[@]}" ip route add default via "${1}1"
  # Without this route, packets for unused pod addresses would bounce between the node and node1.
  add_unreachable_route "$3" "${NODE_EXEC[@]}"
  "${NODE_EXEC[@]}" sh -c "echo 1 >/proc/sys/net/$4"
}

# on_linked_node NAME COMMAND...: like on_node, for a node that has a link to node1.
on_linked_node() {
  [[ $PROVIDER == source && $1 =~ ^node[2-9]$ && -f $RUN_DIR/$1/netns ]] ||
    die "'$1' is not a node with its own network namespace" "start a cluster with CLUSTER_NODES=3, and name node2 or node3"
  on_node "${1#node}" "${@:2}"
}

# Each end of the link drops the packets that it receives, so senders get neither an error nor a reset.
disconnect_node() {
  drop_incoming "to-$NODE" | nft -f -
  drop_incoming uplink | "${NODE_EXEC[@]}" nft -f -
}

reconnect_node() {
  delete_disconnect_table | nft -f -
  delete_disconnect_table | "${NODE_EXEC[@]}" nft -f -
}

# Declaring the table first makes the deletion succeed if there is none.
delete_disconnect_table() {
  printf '%s\n' "table inet $DISCONNECT_TABLE-$NODE" "delete table inet $DISCONNECT_TABLE-$NODE"
}

# drop_incoming INTERFACE: prints the rules. Neighbor discovery passes, as ARP does, because its failure would be
# reported to senders as "No route to host".
drop_incoming() {
  delete_disconnect_table
  cat <<END
table inet $DISCONNECT_TABLE-$NODE {
  chain prerouting {
    type filter hook prerouting priority raw;
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
    iifname "$1" drop
  }
}
END
}
