# shellcheck shell=bash
# Scale benchmarks: one listener with thousands of backends, and many listeners with one backend each.
# Measures startup time, memory and the CPU cost of checking each backend's health every 5 s.

MANY_PROXIES=(ours haproxy)
# Below the range that free_port allocates from.
MANY_FIRST_PORT=12000
# One health check of every backend.
MANY_SECONDS=5

measure_many() {
  local program layout
  free_port
  PORTS["many"]=$PORT
  render_config many.conf
  start_nginx many many.conf
  await_response many "${PORTS[many]}" /
  ulimit -n "$(ulimit -Hn)"
  for layout in "1000 backends" "10000 backends" "1000 listeners"; do
    say "$layout"
    for program in "${MANY_PROXIES[@]}"; do run_many "$program" "${layout#* }" "${layout% *}"; done
  done
}

# run_many PROGRAM backends|listeners COUNT
run_many() {
  local round begin end deadline file=$WORK/many-$1.conf port=$MANY_FIRST_PORT command=("${HAPROXY[@]}" -db -f "$WORK/many-$1.conf")
  "print_many_config_$1" "$2" "$3" "$port" >"$file"
  if [[ $1 == ours ]]; then
    free_port
    command=("$WORK/sidecar" run --config "$file" --threads "$THREADS" --admin-address "127.0.0.1:$PORT")
  fi
  for round in 1 2; do
    deadline=$((SECONDS + 30))
    begin=${EPOCHREALTIME/./}
    # Joining a cgroup would add to the startup time.
    SIDECAR_LIMIT_MIB='' start "$1" "${command[@]}"
    until http_get_ok "$port" /; do
      ((SECONDS < deadline)) || { tail -5 "$WORK/$1.log" >&2; die "$1 did not serve $3 $2 in 30 s"; }
    done
    end=${EPOCHREALTIME/./}
    sample "many $2 $3 ready" "$1" "$round" "$(divide $((end - begin)) 1000)"
    stop "$1"
  done
  start "$1" "${command[@]}"
  await_response "$1" "$port" /
  # Wait for the first health check of every backend.
  sleep 6
  for round in 1 2; do
    cpu_begin "$1"
    sleep "$MANY_SECONDS"
    cpu_end
    sample "many $2 $3 checks" "$1" "$round" "$(divide "$CPU_US" "$((MANY_SECONDS * 10000))")"
    sample_memory "many $2 $3 memory" "$1" "$round"
  done
  stop "$1"
}

# print_many_config_ours backends|listeners COUNT PORT: listeners use consecutive ports from PORT, and
# backends use loopback addresses.
print_many_config_ours() {
  awk -v layout="$1" -v count="$2" -v port="$3" -v server="${PORTS[many]}" 'BEGIN {
    print "http:"
    if (layout == "listeners") {
      for (i = 0; i < count; i++) printf "- {name: l%d, port: %d, health: {path: /}, sites: [{name: a, backends: [{addresses: [\"127.0.0.1:%d\"]}]}]}\n", i, port + i, server
      exit
    }
    printf "- {name: a, port: %d, health: {path: /}, sites: [{name: a, backends: [", port
    for (i = 0; i < count / 250; i++) printf "{addresses: [\"127.1.%d.{1...250}:%d\"]}, ", i, server
    print "]}]}"
  }'
}

print_many_config_haproxy() {
  awk -v layout="$1" -v count="$2" -v port="$3" -v server="${PORTS[many]}" -v threads="$THREADS" 'BEGIN {
    printf "global\n nbthread %d\n maxconn 1000\ndefaults\n mode http\n timeout connect 5s\n timeout client 300s\n timeout server 300s\n", threads
    print " balance leastconn\n option httpchk GET /\n default-server check inter 5s"
    if (layout == "listeners") {
      for (i = 0; i < count; i++) printf "listen l%d\n bind 127.0.0.1:%d\n server s 127.0.0.1:%d\n", i, port + i, server
      exit
    }
    printf "listen a\n bind 127.0.0.1:%d\n", port
    for (i = 0; i < count; i++) printf " server s%d 127.1.%d.%d:%d\n", i, int(i / 250), i % 250 + 1, server
  }'
}
