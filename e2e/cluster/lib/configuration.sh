# shellcheck shell=bash
# Configuration files of containerd, CNI, kubelet and kube-proxy, with the settings that a nested machine needs.

write_configuration() {
  mkdir -p "$RUN/cni" "$RUN/plugins"
  write_containerd
  write_cni
  write_kubelet
  write_proxy
}

# restrict_oom_score_adj: a nested machine may not lower the score, and runc would fail with "can't get final child's PID".
# enable_unprivileged_*: as with CRI-O and older containerd, where a pod that needs ports below 1024 has to say so.
write_containerd() {
  cat >"$RUN/containerd.toml" <<END
version = 3
root = "$RUN/containerd"
state = "$RUN/containerd-state"
disabled_plugins = ["io.containerd.nri.v1.nri"]
[grpc]
  address = "$RUN/containerd.sock"
[plugins.'io.containerd.internal.v1.opt']
  path = "$RUN/opt"
[plugins.'io.containerd.cri.v1.images'.pinned_images]
  sandbox = "cluster-pause:1"
[plugins.'io.containerd.cri.v1.runtime']
  restrict_oom_score_adj = true
  enable_unprivileged_ports = false
  enable_unprivileged_icmp = false
  netns_mounts_under_state_dir = true
[plugins.'io.containerd.cri.v1.runtime'.cni]
  bin_dirs = ["/usr/lib/cni", "$HERE/cni"]
  conf_dir = "$RUN/cni"
[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  runtime_path = "$BIN/containerd-shim-runc-v2"
[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc.options]
  BinaryName = "/usr/sbin/runc"
  Root = "$RUN/runc"
END
}

# Point to point and not a bridge: all pod traffic is routed by the host, so that Services work without the br_netfilter module.
write_cni() {
  local first=
  [[ ! -f $RUN/ipv6 ]] || first='{"type": "undetected"}, '
  cat >"$RUN/cni/10-pods.conflist" <<END
{"cniVersion": "1.0.0", "name": "sidecar-operator", "plugins": [$first{"type": "ptp", "ipMasq": false, "ipam": {
  "type": "host-local", "dataDir": "$RUN/addresses",
  "ranges": [$(families '[{"subnet": "10.244.0.0/24"}]' '[{"subnet": "fd00:10:244::/64"}]')],
  "routes": [$(families '{"dst": "0.0.0.0/0"}' '{"dst": "::/0"}')]}}]}
END
}

# imageGC never: an image that is removed here could not be pulled again.
write_kubelet() {
  local resolv=/etc/resolv.conf
  [[ ! -f /run/systemd/resolve/resolv.conf ]] || resolv=/run/systemd/resolve/resolv.conf
  cat >"$RUN/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: false}, webhook: {enabled: true}, x509: {clientCAFile: $RUN/pki/ca.crt}}
authorization: {mode: Webhook}
tlsCertFile: $RUN/pki/kubelet.crt
tlsPrivateKeyFile: $RUN/pki/kubelet.key
containerRuntimeEndpoint: unix://$RUN/containerd.sock
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
failCgroupV1: false
makeIPTablesUtilChains: false
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
resolvConf: $resolv
evictionHard: {nodefs.available: "1%", imagefs.available: "1%"}
imageGCHighThresholdPercent: 100
imageGCLowThresholdPercent: 99
podLogsDir: $RUN/log/pods
volumePluginDir: $RUN/plugins
syncFrequency: 10s
END
  # Without cgroupsPerQOS, the code that resizes pods panics, and a force-deleted pod can reach it. The gate is locked
  # from Kubernetes 1.35 on.
  if [[ $("$BIN/kubelet" --version) == *v1.34.* ]]; then
    echo "featureGates: {InPlacePodVerticalScaling: false}" >>"$RUN/kubelet.yaml"
  fi
}

write_proxy() {
  cat >"$RUN/proxy.yaml" <<END
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: {kubeconfig: $RUN/proxy.conf}
mode: nftables
clusterCIDR: $(families "$POD_RANGE_IPV4" "$POD_RANGE_IPV6")
hostnameOverride: $NODE
conntrack: {maxPerCore: 0}
END
}

# Forwarding between pods, and the machine's addresses for what pods send out of it.
prepare_network() {
  add_unreachable_routes
  set_kernel net/ipv4/ip_forward 1
  masquerade ip 10.244.0.0/24 "$POD_RANGE_IPV4"
  if [[ -f $RUN/ipv6 ]]; then
    keep_advertised_routes
    set_kernel net/ipv6/conf/all/forwarding 1
    masquerade ip6 fd00:10:244::/64 "$POD_RANGE_IPV6"
  fi
  forwarding_rules -I
}

# set_kernel SETTING VALUE: until restore_kernel.
set_kernel() {
  echo "$1 $(<"/proc/sys/$1")" >>"$RUN/kernel.before"
  echo "$2" >"/proc/sys/$1" || die "the kernel's setting $1 cannot be changed" "set it to $2 on this machine"
}

restore_kernel() {
  local setting value
  [[ -f $RUN/kernel.before ]] || return 0
  tac "$RUN/kernel.before" | while read -r setting value; do echo "$value" >"/proc/sys/$setting" || true; done
}

# A machine that forwards drops the routes that routers advertise, and so its way out, unless an interface accepts them all the same (2).
keep_advertised_routes() {
  local setting
  for setting in /proc/sys/net/ipv6/conf/*/accept_ra; do
    # Those of the links that are there, and not of all that are to come.
    [[ $setting == */conf/@(all|default)/* || $(<"$setting") != 1 ]] || set_kernel "${setting#/proc/sys/}" 2
  done
}

# masquerade FAMILY PODS ALL-PODS: for what pods of this node send to others than pods.
masquerade() {
  nft -f - <<END
table $1 sidecar-operator-cluster
delete table $1 sidecar-operator-cluster
table $1 sidecar-operator-cluster {
  chain postrouting {
    type nat hook postrouting priority srcnat;
    $1 saddr $2 $1 daddr != $3 masquerade
  }
}
END
}

# Docker and firewalls drop what is forwarded unless a rule lets it through. -I inserts our rules where that is so, -D deletes them.
forwarding_rules() {
  local program pods direction
  while read -r program pods; do
    have "$program" || continue
    [[ $1 == -D ]] || "$program" -S FORWARD 2>/dev/null | grep -q '^-P FORWARD DROP' || continue
    for direction in -s -d; do
      "$program" "$1" FORWARD "$direction" "$pods" -m comment --comment sidecar-operator-cluster -j ACCEPT 2>/dev/null ||
        [[ $1 == -D ]] || die "$program cannot let pods through its FORWARD chain" "set its policy to ACCEPT"
    done
  done <<<"iptables $POD_RANGE_IPV4"$'\n'"ip6tables $POD_RANGE_IPV6"
}
