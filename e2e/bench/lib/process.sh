# shellcheck shell=bash
# Starts, stops and measures the benchmarked processes. They run without capabilities and are tracked by PID.

declare -A PID=()

# When run as root, switch to `nobody`, so that a real user's limits and privileges cannot affect the results.
AS_NOBODY=(setpriv --no-new-privs --inh-caps=-all)
((EUID != 0)) || AS_NOBODY+=(--reuid=65534 --regid=65534 --clear-groups --bounding-set=-all)
# The prefix for commands that need the machine's network, such as downloads. See enter_namespace.
ON_HOST=(${BENCH_HOST_NETNS:+nsenter "--net=$BENCH_HOST_NETNS"})

# start NAME COMMAND...: runs COMMAND in the background in $WORK. HAProxy requires an accessible working
# directory. After use_cgroups, the process gets its own cgroup.
start() {
  [[ -z $SIDECAR_LIMIT_MIB ]] || create_cgroup "$@"
  (
    [[ -z ${CGROUP[$1]:-} ]] || echo "$BASHPID" >"${CGROUP[$1]}/cgroup.procs"
    cd "$WORK" && exec "${AS_NOBODY[@]}" "${@:2}"
  ) >"$WORK/$1.log" 2>&1 </dev/null &
  PID[$1]=$!
}

# stop NAME: sends SIGTERM, then SIGKILL after five seconds.
stop() {
  local pid=${PID[$1]:-} deadline=$((SECONDS + 5))
  [[ -n $pid ]] || return 0
  unset "PID[$1]"
  kill -TERM "$pid" 2>/dev/null || true
  while kill -0 "$pid" 2>/dev/null && ((SECONDS < deadline)); do sleep 0.02; done
  kill -KILL "$pid" 2>/dev/null || true
  wait "$pid" 2>/dev/null || true
  remove_cgroup "$1"
}

stop_all() { stop_together "${!PID[@]}"; }

# stop_together NAMES...: like stop, but lets the processes shut down concurrently.
stop_together() {
  local name
  for name in "$@"; do [[ -z ${PID[$name]:-} ]] || kill -TERM "${PID[$name]}" 2>/dev/null || true; done
  for name in "$@"; do stop "$name"; done
}

# await NAME COMMAND...: waits until COMMAND succeeds, which shows that the process NAME is ready.
await() {
  local deadline=$((SECONDS + 60))
  until "${@:2}"; do
    if ((SECONDS >= deadline)) || ! kill -0 "${PID[$1]}" 2>/dev/null; then
      tail -5 "$WORK/$1.log" >&2
      die "$1 did not become ready: ${*:2}"
    fi
    sleep 0.05
  done
}

# await_response NAME PORT PATH: waits until a GET returns 200.
await_response() {
  await "$1" http_get_ok "$2" "$3"
  require_unprivileged "$1"
}

# http_get_ok PORT PATH: succeeds if a GET returns 200. Does not fork, so it can be called in a tight loop.
http_get_ok() {
  local line=
  { exec {SOCKET}<>"/dev/tcp/127.0.0.1/$1"; } 2>/dev/null || return 1
  printf 'GET %s HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n' "$2" 1>&"$SOCKET" 2>/dev/null && read -r -t 2 -u "$SOCKET" line || true
  exec {SOCKET}>&-
  [[ $line == "HTTP/1."?" 200"* ]]
}

require_unprivileged() {
  local field value
  while read -r field value; do
    [[ $field != CapEff: || $value =~ ^0+$ ]] || die "$1 has capabilities ($value)" "run as an ordinary user, or as root with setpriv"
  done <"/proc/${PID[$1]}/status"
}

# Sets PORT to an unused port below the ephemeral range, so that no client socket takes it before it is bound.
free_port() {
  local port
  for _ in {1..50}; do
    port=$((20000 + RANDOM % 12000))
    [[ " ${ALLOCATED_PORTS:-} " != *" $port "* ]] || continue
    { : <>"/dev/tcp/127.0.0.1/$port"; } 2>/dev/null && continue
    ALLOCATED_PORTS+=" $port"
    PORT=$port
    return
  done
  die "no free port between 20000 and 32000"
}

# process_pids NAMES...: prints the PIDs of the processes and their children, such as nginx workers.
process_pids() {
  local name stat line parent pids=()
  for name in "$@"; do pids+=("${PID[$name]}"); done
  printf '%s\n' "${pids[@]}"
  for stat in /proc/[0-9]*/stat; do
    { read -r line <"$stat"; } 2>/dev/null || continue
    # The state and the parent PID follow the parenthesized command name.
    read -r _ parent _ <<<"${line##*) }"
    [[ " ${pids[*]} " != *" $parent "* ]] || echo "${line%% *}"
  done
}

# cpu_read PIDS...: reads the cumulative CPU time into three variables.
#   CPU_NS       nanoseconds, for live threads only
#   CPU_TICKS    user and system time, which includes exited threads and children but is rounded to 10 ms
#   CPU_THREADS  the IDs of the threads counted in CPU_NS
cpu_read() {
  local pid task nanoseconds line fields
  CPU_NS=0 CPU_TICKS=0 CPU_THREADS=
  for pid in "$@"; do
    if ! { read -r line <"/proc/$pid/stat"; } 2>/dev/null; then
      # A child may exit, as nginx's cache loader does after a minute. Its parent then has its ticks.
      [[ " ${PID[*]} " != *" $pid "* ]] || die "the measured process $pid has exited"
      continue
    fi
    read -ra fields <<<"${line##*) }"
    CPU_TICKS=$((CPU_TICKS + fields[11] + fields[12] + fields[13] + fields[14]))
    for task in "/proc/$pid/task/"*; do
      { read -r nanoseconds _ <"$task/schedstat"; } 2>/dev/null || continue
      CPU_NS=$((CPU_NS + nanoseconds))
      CPU_THREADS+=" ${task##*/}"
    done
  done
}

# cpu_begin NAMES...: starts a measurement. cpu_end then sets CPU_US to the CPU time used, in microseconds.
cpu_begin() {
  mapfile -t CPU_PIDS < <(process_pids "$@")
  cpu_read "${CPU_PIDS[@]}"
  CPU_BEFORE=("$CPU_NS" "$CPU_TICKS" "$CPU_THREADS")
}

cpu_end() {
  local thread exited=
  cpu_read "${CPU_PIDS[@]}"
  for thread in ${CPU_BEFORE[2]}; do [[ "$CPU_THREADS " == *" $thread "* ]] || exited=1; done
  if [[ -n $CPU_THREADS && -z $exited ]]; then
    CPU_US=$(((CPU_NS - CPU_BEFORE[0]) / 1000))
  else
    CPU_US=$(((CPU_TICKS - CPU_BEFORE[1]) * 1000000 / $(getconf CLK_TCK)))
  fi
}

# cpu_clock_us NAME: prints the CPU time of one process. Unlike cpu_read, it stays exact when threads exit, which
# matters at rest. The clock's ID is the one that clock_getcpuclockid(3) returns.
cpu_clock_us() { python3 -c "import time; print(time.clock_gettime_ns(~${PID[$1]} << 3 | 2) // 1000)"; }

# count_wakeups NAME: prints how often the live threads of one process have slept.
count_wakeups() { awk '$1 == "voluntary_ctxt_switches:" {sum += $2} END {print sum}' /proc/"${PID[$1]}"/task/*/status; }
