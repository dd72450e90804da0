# shellcheck shell=bash
# Runs Debian's Docker Engine without installing it. The daemon has its own network, mount and PID namespaces and keeps
# its data in WORK, so it changes neither the machine's firewall nor another Docker.

# The first Debian release with Docker 28.
ENGINE_SUITE=forky
DEBIAN_KEYRING=/usr/share/keyrings/debian-archive-keyring.gpg
ENGINE_CGROUP=dockerfile-test-$$
ENGINE_PIDS=()

# Sets DOCKER to the client. On the PATH, it would become the builder of the source cluster too.
start_engine() {
  local packages=$WORK/packages
  unpack_engine "$packages"
  DOCKER=$packages/usr/bin/docker
  unset DOCKER_CONTEXT DOCKER_TLS_VERIFY BUILDX_BUILDER
  export DOCKER_HOST=unix://$WORK/docker.sock DOCKER_CONFIG=$WORK/client
  mkdir -p "$DOCKER_CONFIG/cli-plugins" "$WORK/engine"
  ln -s "$packages/usr/libexec/docker/cli-plugins/docker-buildx" "$DOCKER_CONFIG/cli-plugins"
  ln -s "$packages"/usr/{sbin/{dockerd,docker-proxy},bin/{containerd,containerd-shim-runc-v2}} "$WORK/engine"
  echo '{}' >"$WORK/daemon.json"

  WORK=$WORK ENGINE_CGROUP=$ENGINE_CGROUP unshare --net --mount --pid --fork --kill-child --mount-proc \
    bash -euc "$(declare -f run_daemon); run_daemon" >"$WORK/docker.log" 2>&1 &
  ENGINE_PIDS+=($!)
  await 120 "Docker" "$DOCKER" info || die "Docker did not start:" "$(tail -20 "$WORK/docker.log")"
  # The builds download packages.
  slirp4netns --configure --disable-host-loopback "${ENGINE_PIDS[0]}" tap0 >>"$WORK/docker.log" 2>&1 &
  ENGINE_PIDS+=($!)
  say "Docker $("$DOCKER" version --format '{{.Server.Version}}') is running"
}

# unpack_engine DIR: leaves apt's state alone. The programs run with this machine's libraries and runc.
unpack_engine() (
  say "downloading Docker from Debian $ENGINE_SUITE"
  mkdir -p "$1/lists/partial"
  cd "$1" || exit
  echo "deb [signed-by=$DEBIAN_KEYRING] http://deb.debian.org/debian $ENGINE_SUITE main" >sources.list
  apt_get=(apt-get -qq -o "Dir::Etc::SourceList=$1/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State=$1"
    -o "Dir::Cache=$1")
  "${apt_get[@]}" update
  "${apt_get[@]}" download docker.io docker-cli docker-buildx containerd
  for package in *.deb; do dpkg-deb --extract "$package" .; done
)

# Runs as PID 1 of the namespaces.
run_daemon() {
  mount -t tmpfs none /run
  mount -t tmpfs none /opt
  # A new sysfs shows this namespace's interfaces, but hides the cgroup mounts.
  mkdir /run/cgroup
  mount --rbind /sys/fs/cgroup /run/cgroup
  mount -t sysfs none /sys
  mount --move /run/cgroup /sys/fs/cgroup
  ip link set lo up
  nft 'table ip nat { chain out { type nat hook postrouting priority srcnat; oifname tap0 masquerade; }; }'
  # slirp4netns relays DNS at 10.0.2.3.
  PATH=$WORK/engine:$PATH dockerd --config-file "$WORK/daemon.json" --host "$DOCKER_HOST" --group root \
    --data-root "$WORK/docker" --cgroup-parent "/$ENGINE_CGROUP" --iptables=false --ip6tables=false --dns 10.0.2.3 &
  wait
}

stop_engine() {
  ((${#ENGINE_PIDS[@]})) || return 0
  # `unshare` ignores SIGTERM. With it end all processes of its PID namespace.
  kill -KILL "${ENGINE_PIDS[@]}" 2>/dev/null || true
  wait "${ENGINE_PIDS[@]}" 2>/dev/null || true
  await 30 "the end of Docker's containers" remove_engine_cgroups || true
}

remove_engine_cgroups() {
  local cgroup
  for cgroup in /sys/fs/cgroup/{,*/}"$ENGINE_CGROUP"; do
    [[ ! -d $cgroup ]] || find "$cgroup" -depth -type d -delete || return
  done
}
