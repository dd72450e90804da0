# shellcheck shell=bash
# Counts the sidecar's instructions and system calls. Unlike times, these hardly vary between runs.
#
# Each load has one call in flight, so that the counts do not depend on how many calls share a wakeup.

COUNT_SECONDS=2

# The number of splices in a MiB depends on how far the buffers have grown, and on which process waits for which. So
# the downloads use fixed buffers and one CPU, on which the sidecar has idle priority: it runs only when the server has
# filled its source and the client has emptied its sink. Call this only in the benchmark's own network namespace.
use_fixed_splice_sizes() {
  local pid=$BASHPID first_cpu
  DEFAULT_BUFFERS=$(sysctl net.ipv4.tcp_{r,w}mem)
  sysctl -qw net.ipv4.tcp_rmem="4096 262144 262144" net.ipv4.tcp_wmem="4096 4194304 4194304"
  first_cpu=$(awk '$1 == "Cpus_allowed_list:" {print $2 + 0}' /proc/self/status)
  taskset --cpu-list --pid "$first_cpu" "$pid" >/dev/null
}

restore_buffers() { [[ -z ${DEFAULT_BUFFERS:-} ]] || sysctl -q --load=- <<<"$DEFAULT_BUFFERS"; }

# measure_counts GROUP: callgrind cannot count the system calls too, because it turns each clock read into one.
measure_counts() {
  rm -rf "$WORK/counts"
  mkdir -m 777 "$WORK/counts"
  [[ $1 != mesh ]] || create_network ours
  count_under "$1" instructions env "TMPDIR=$WORK/counts" valgrind --quiet --tool=callgrind --fair-sched=yes \
    "--vgdb-prefix=$WORK/counts/pipe" "--callgrind-out-file=$WORK/counts/dump.%p"
  count_under "$1" syscalls strace --daemonize --follow-forks --output-separately --raw=all "--output=$WORK/counts/trace"
}

# count_under GROUP COUNTER COMMAND...
count_under() {
  local name COUNTER=$2 SIDECAR_WRAPPER=("${@:3}")
  "count_$1"
  for name in $(list_sidecars); do stop "$name"; done
}

count_http() {
  start_cache_proxies ours
  count_work "http small" load_small_gets ours
}

count_download() {
  SIDECAR_WRAPPER=(chrt --idle 0 "${SIDECAR_WRAPPER[@]}")
  start_cache_proxies ours
  count_work "http get" load_downloads ours
}

count_health() {
  start_cache_proxies ours-checks
  count_work health await_health_checks
}

count_l4() {
  start_l4 ours-tcp
  count_work "l4 connect" load_connections
}

count_bulk() {
  SIDECAR_WRAPPER=(chrt --idle 0 "${SIDECAR_WRAPPER[@]}")
  start_l4 ours-tcp
  count_work "l4 bulk" load_tcp_download
}

count_cache() {
  start_cache_proxies ours-near
  await_response ours-near "${PORTS[ours-near]}" /small
  # The bucket's first cleanup starts within 30 s, and callgrind stops all threads for seconds to translate its code.
  await ours-near has_cleaned_bucket ours-near
  count_work "cache small" load_small_gets ours-near
}

has_cleaned_bucket() {
  curl -sS --max-time 30 "http://127.0.0.1:${ADMIN_PORTS[$1]}/metrics" |
    awk '/^sidecar_cache_cleaned_timestamp_seconds/ && $2 > 0 {cleaned = 1} END {exit !cleaned}'
}

count_disk() {
  start_cache_proxies ours-disk
  warm_cache ours-disk /fresh/1k
  count_work "disk hit" load_small_gets ours-disk /fresh/1k
}

count_kv() {
  local name
  install_calls
  for name in ours ours-redis; do
    free_port
    PORTS[$name]=$PORT
  done
  start ours "${SIDECAR_WRAPPER[@]}" "$WORK/sidecar" kv --port "${PORTS[ours]}" --redis="${PORTS[ours-redis]}" --log-level warn
  await_tcp_port ours "${PORTS[ours]}"
  count_work "kv put" load_store put
  count_work "kv get" load_store get
  count_work "kv incr" load_increments
}

count_mesh() {
  start_pair ours
  count_work "mesh http" load_mesh saturate -count 1
  count_work "mesh grpc" load_mesh unary -rate 50
  count_work "mesh connect" load_mesh connect -rate 25
  # A TCP download is cut off after its time. Under callgrind, much of its data would still be in buffers by then.
  if [[ $COUNTER == instructions ]]; then
    count_work "mesh get" load_mesh_download get -count 1
  else
    count_work "mesh bulk" load_mesh_download bulk
  fi
}

# count_work FIGURE LOAD...: the load sets UNITS to the number of its calls, or of its MiB. Round 0 is the warm-up.
count_work() {
  local round before after
  say "counting $COUNTER of $1"
  for ((round = 0; round <= ROUNDS; round++)); do
    "${@:2}"
    after=$("total_$COUNTER")
    if ((round > 0)); then
      ((after > before)) || die "no $COUNTER were counted for $1"
      sample "counts $1 $COUNTER" ours "$round" "$(divide $((after - before)) "$UNITS")"
    fi
    before=$after
  done
}

list_sidecars() { compgen -W "${!PID[*]}" -X '*-application' ours; }

total_instructions() {
  local name
  for name in $(list_sidecars); do
    # valgrind responds only to its own user and group.
    timeout -k 1 60 "${AS_NOBODY[@]/--regid=*/--regid=$(stat -c %g "/proc/${PID[$name]}")}" \
      vgdb "--vgdb-prefix=$WORK/counts/pipe" "--pid=${PID[$name]}" dump >"$WORK/vgdb.log" 2>&1 ||
      die "$name does not write its counts: $(<"$WORK/vgdb.log")"
  done
  awk '$1 == "totals:" {sum += $2} END {printf "%.0f\n", sum}' "$WORK"/counts/dump.*
}

total_syscalls() { cat "$WORK"/counts/trace.* | wc -l; }

# load_small_gets PROGRAM [PATH]
load_small_gets() {
  run_wrk "$1" 1 "$COUNT_SECONDS" "${@:2}"
  UNITS=$REQUESTS
}

load_downloads() {
  run_curl GET "$1" 16
  UNITS=$((16 * 64))
}

# Also counts the checks since the previous call, because they continue while the sidecar's counts are read.
await_health_checks() {
  local before=${HEALTH_CHECKS:-0}
  sleep 10
  HEALTH_CHECKS=$(wc -l <"$WORK/backend/counted.log")
  UNITS=$((HEALTH_CHECKS - before))
}

load_connections() {
  run_streams ours-tcp connect 1 "$COUNT_SECONDS"
  UNITS=${RESULT[0]}
}

load_tcp_download() {
  run_streams ours-tcp bulk 1 "$COUNT_SECONDS"
  UNITS=$((RESULT[0] >> 20))
}

load_store() {
  KV_CLIENTS=1 run_kv_load ours "$1" 1
  UNITS=$REQUESTS
}

load_increments() {
  UNITS=16000
  redis-benchmark -p "${PORTS[ours-redis]}" -t incr -c 1 -P 16 -n "$UNITS" -q >"$WORK/incr.log" 2>&1 ||
    die "INCR failed: $(<"$WORK/incr.log")"
}

# load_mesh CLIENT [FLAG]...
load_mesh() {
  run_calls ours "$@" -duration "${COUNT_SECONDS}s"
  UNITS=${RESULT[0]}
}

load_mesh_download() {
  load_mesh "$@"
  UNITS=$(divide "$UNITS" $((1 << 20)))
}
