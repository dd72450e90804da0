# shellcheck shell=bash
# Limits the memory of a benchmarked process as a container runtime does, with cgroup v1 or v2.

# create_cgroup BYTES: sets CGROUP to a new memory cgroup without swap, or fails and sets SKIP_REASON.
create_cgroup() {
  local own parent limit=memory.limit_in_bytes swap=memory.memsw.limit_in_bytes swap_limit=$1
  own=$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)
  parent=/sys/fs/cgroup/memory$own
  if [[ -z $own ]]; then
    # In v2, a cgroup with processes cannot give controllers to its children, so the new one is a sibling.
    own=$(sed -n 's/^0:://p' /proc/self/cgroup)
    parent=/sys/fs/cgroup${own%/*} limit=memory.max swap=memory.swap.max swap_limit=0
  fi
  SKIP_REASON="cannot create a memory cgroup in $parent; run as root"
  [[ -f $parent/cgroup.procs ]] && mkdir "$parent/${WORK##*/}" 2>/dev/null || return 1
  CGROUP=$parent/${WORK##*/}
  [[ -w $CGROUP/$limit ]] && echo "$1" >"$CGROUP/$limit" || { remove_cgroup; return 1; }
  [[ ! -w $CGROUP/$swap ]] || echo "$swap_limit" >"$CGROUP/$swap"
}

# The cgroup's processes must have exited.
remove_cgroup() {
  [[ -z ${CGROUP:-} ]] || rmdir "$CGROUP"
  CGROUP=
}

# Prints how often the cgroup has reached its limit.
cgroup_limit_hits() {
  if [[ -f $CGROUP/memory.events ]]; then
    sed -n 's/^max //p' "$CGROUP/memory.events"
  else
    cat "$CGROUP"/memory.{,mem*.}failcnt 2>/dev/null | awk '{sum += $1} END {print sum}' || true
  fi
}

cgroup_oom_kills() { sed -n 's/^oom_kill //p' "$CGROUP"/memory.{events,oom_control} 2>/dev/null || true; }
