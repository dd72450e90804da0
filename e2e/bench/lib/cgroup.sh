# shellcheck shell=bash
# Limits and measures the memory of benchmarked processes as a container runtime does, with cgroup v1 or v2.

# The injector's default limits, without and with a cache.
DEFAULT_LIMIT_MIB=128
CACHE_LIMIT_MIB=256
# This is for the case with thousands of connections, which the default is not meant for.
LARGE_LIMIT_MIB=512
# While this is set, every new process gets its own cgroup.
SIDECAR_LIMIT_MIB=
declare -A CGROUP=()

# use_cgroups MIB: gives every process that starts from now on a memory cgroup, and limits those of sidecars.
# Fails and sets SKIP_REASON if cgroups cannot be created.
use_cgroups() {
  local own parent
  own=$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)
  parent=/sys/fs/cgroup/memory$own
  if [[ -z $own ]]; then
    # In v2, a cgroup with processes cannot give controllers to its children, so the new ones are siblings.
    own=$(sed -n 's/^0:://p' /proc/self/cgroup)
    parent=/sys/fs/cgroup${own%/*}
  fi
  SKIP_REASON="cannot create a memory cgroup in $parent; run as root"
  [[ -w $parent/cgroup.procs ]] || return 1
  [[ -f $parent/memory.limit_in_bytes ]] || grep -qsw memory "$parent/cgroup.subtree_control" || return 1
  CGROUP_PREFIX=$parent/${WORK##*/}
  SIDECAR_LIMIT_MIB=$1
}

# create_cgroup NAME COMMAND...: creates the cgroup of a process. A sidecar's has a limit and no swap.
create_cgroup() {
  local path=$CGROUP_PREFIX-$1 limit=$((SIDECAR_LIMIT_MIB << 20))
  mkdir "$path"
  CGROUP[$1]=$path
  # Version 1 counts socket buffers separately, and only once they have a limit.
  [[ -f $path/memory.max ]] || echo $((1 << 40)) >"$path/memory.kmem.tcp.limit_in_bytes"
  [[ " ${*:2} " == *" $WORK/sidecar "* ]] || return 0
  if [[ -f $path/memory.max ]]; then
    echo "$limit" >"$path/memory.max"
    [[ ! -f $path/memory.swap.max ]] || echo 0 >"$path/memory.swap.max"
  else
    echo "$limit" >"$path/memory.limit_in_bytes"
    # A `memsw` limit would be reached first, and Linux 6.18 does not count that in any `failcnt`.
    echo 0 >"$path/memory.swappiness"
  fi
}

# remove_cgroup NAME: the process must have exited.
remove_cgroup() {
  [[ -z ${CGROUP[$1]:-} ]] || rmdir "${CGROUP[$1]}" || true
  unset "CGROUP[$1]"
}

# charged_mib NAMES...: prints what the processes' cgroups are charged, with kernel memory and socket buffers but
# without the page cache, which the kernel can reclaim.
charged_mib() {
  local name file files=()
  for name in "$@"; do
    for file in "${CGROUP[$name]}"/memory.{current,usage_in_bytes,kmem.tcp.usage_in_bytes,stat}; do
      [[ ! -f $file ]] || files+=("$file")
    done
  done
  awk 'NF == 1 {total += $1} $1 ~ /^(in)?active_file$/ {total -= $2} END {printf "%.6f\n", total / 2 ^ 20}' "${files[@]}"
}

# sample_memory FIGURE PROGRAM ROUND [NAME]: records the charge of the process NAME, or else PROGRAM, if it has a cgroup.
sample_memory() {
  local name=${4:-$2}
  [[ -n ${CGROUP[$name]:-} ]] || return 0
  require_no_oom_kill "$name"
  sample "$1" "$2" "$3" "$(charged_mib "$name")"
}

# peak_begin NAME: starts polling the charge, because the kernel's own peak includes the page cache.
# `peak_end NAME` then sets PEAK_MIB.
peak_begin() {
  while charged_mib "$1"; do sleep 0.02; done >"$WORK/charges" &
  PID["peak"]=$!
}

peak_end() {
  stop peak
  require_no_oom_kill "$1"
  PEAK_MIB=$(sort -g "$WORK/charges" | tail -1)
}

# growth_kib BEFORE_MIB AFTER_MIB COUNT: prints the growth per item.
growth_kib() { awk -v before="$1" -v after="$2" -v count="$3" 'BEGIN {print (after - before) * 1024 / count}'; }

# cgroup_limit_hits NAME: prints how often the cgroup has reached its limit.
cgroup_limit_hits() {
  if [[ -f ${CGROUP[$1]}/memory.events ]]; then
    sed -n 's/^max //p' "${CGROUP[$1]}/memory.events"
  else
    cat "${CGROUP[$1]}/memory.failcnt"
  fi
}

require_no_oom_kill() {
  ! grep -qs '^oom_kill [1-9]' "${CGROUP[$1]}"/memory.{events,oom_control} || die "$1 was killed for exceeding $SIDECAR_LIMIT_MIB MiB"
}
