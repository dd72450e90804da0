# shellcheck shell=bash
# S3 cache benchmarks, with a local store and a backend limited to 20 ms latency and 50 MB/s.

CACHE_DELAY_MS=20
CACHE_MB_PER_SECOND=50
# Number of measured downloads per sample, after one warm-up download.
CACHE_DOWNLOADS=6
CACHE_CONCURRENCY=100
CACHE_MAX_ENTRIES=1000000

prepare_cache() {
  local minio name
  minio=$("$REPO/hack/tool" minio) || die "MinIO cannot be installed (see above)"
  for name in ours-cache ours-distant ours-near nginxcache distant store; do
    free_port
    PORTS[$name]=$PORT
  done
  prepare_http
  install -m 755 "$minio" "$WORK/minio"
  head -c $((8 << 20)) /dev/urandom >"$WORK/files/eight"
  truncate -s 1G "$WORK/files/huge"
  # Backdate the files. Objects modified in the last two seconds are not cached, because their versions cannot
  # be told apart.
  touch -d yesterday "$WORK/files/eight" "$WORK/files/huge"
  printf bench-user >"$WORK/store.user"
  printf not-a-secret-at-all >"$WORK/store.password"
  chmod 644 "$WORK/store.user" "$WORK/store.password" "$WORK/files/"*
  # Each case starts with an empty store.
  rm -rf "$WORK/store"
  mkdir -p "$WORK/store"
  chmod 777 "$WORK/store"
  start store env HOME="$WORK/store" MINIO_ROOT_USER=bench-user MINIO_ROOT_PASSWORD=not-a-secret-at-all MINIO_BROWSER=off MINIO_UPDATE=off \
    "$WORK/minio" server --quiet --address "127.0.0.1:${PORTS[store]}" "$WORK/store/data"
  await_response store "${PORTS[store]}" /minio/health/ready
  # MinIO reports that it is ready while it still responds with 503.
  await store request_store -X PUT "http://127.0.0.1:${PORTS[store]}/bench"
  start_script distance "$BENCH/lib/distance.py" "${PORTS[distant]}" "${PORTS[direct]}" "$CACHE_DELAY_MS" "$CACHE_MB_PER_SECOND"
}

# start_script NAME SCRIPT PORT ARGUMENTS...: starts a Python server and waits for its port. It runs as the
# current user, because other users may not have access to this Python installation.
start_script() {
  local deadline=$((SECONDS + 10))
  python3 "${@:2}" >"$WORK/$1.log" 2>&1 </dev/null &
  PID[$1]=$!
  until { : <>"/dev/tcp/127.0.0.1/$3"; } 2>/dev/null; do
    ((SECONDS < deadline)) || { tail -5 "$WORK/$1.log" >&2; die "$1 is not listening on port $3"; }
    sleep 0.05
  done
}

request_store() { curl -sS --fail --max-time 20 -o /dev/null --aws-sigv4 aws:amz:us-east-1:s3 --user bench-user:not-a-secret-at-all "$@"; }

# time_downloads URL [OPTIONS]...: downloads URL repeatedly on one connection, replacing `@` with a counter.
# Sets TTFB_MS and TOTAL_MS to the medians, excluding the warm-up, and CACHE_STATUS from the last response.
time_downloads() {
  local url=$1 targets=() number
  shift
  for ((number = 0; number <= CACHE_DOWNLOADS; number++)); do targets+=(-o /dev/null "${url//@/$number}"); done
  curl -sS --fail --max-time 60 -D "$WORK/headers" -w '%{time_starttransfer} %{time_total}\n' "$@" "${targets[@]}" >"$WORK/times" || die "curl failed: $url"
  TTFB_MS=$(median_of_column 1)
  TOTAL_MS=$(median_of_column 2)
  CACHE_STATUS=$(sed -n 's/\r$//; s/^[Cc]ache-[Ss]tatus: //p' "$WORK/headers" | tail -1)
}

median_of_column() {
  local values
  mapfile -t values < <(awk -v column="$1" 'NR > 1 {print $column * 1000}' "$WORK/times")
  median "${values[@]}"
}

url() { echo "http://127.0.0.1:${PORTS[$1]}$2"; }

# warm_cache PROGRAM PATH: downloads an object until it is served from the cache.
warm_cache() {
  local deadline=$((SECONDS + 30))
  until time_downloads "$(url "$1" "$2")" && [[ $CACHE_STATUS == *"304"* || $CACHE_STATUS == *"hit"* ]]; do
    ((SECONDS < deadline)) || die "$1 did not cache $2: $CACHE_STATUS"
  done
}

# Compares hit latency with the two things a hit waits for: the backend's 304 and the store's first byte. Also
# measures the first hit after a restart.
measure_cache_hit() {
  local round etag not_modified_ms baseline
  start_cache_proxies ours-cache ours-distant
  etag=$(curl -sSI "$(url direct /eight/a)" | sed -n 's/\r$//; s/^ETag: //p')
  request_store -T "$WORK/files/eight" "$(url store /bench/plain)" || die "an upload to the store failed"
  for ((round = 1; round <= ROUNDS; round++)); do
    say "8 MiB from the cache, round $round of $ROUNDS"
    warm_cache ours-cache "/eight/$round"
    time_downloads "$(url ours-cache "/eight/$round")"
    sample "cache hit first" ours "$round" "$TTFB_MS"
    sample "cache hit time" ours "$round" "$TOTAL_MS"
    time_downloads "$(url ours-distant "/eight/$round")" -H "If-None-Match: $etag"
    not_modified_ms=$TTFB_MS
    time_downloads "$(url store /bench/plain)" --aws-sigv4 aws:amz:us-east-1:s3 --user bench-user:not-a-secret-at-all
    baseline=$(awk -v a="$not_modified_ms" -v b="$TTFB_MS" 'BEGIN {print (a > b ? a : b)}')
    sample "cache hit first" baseline "$round" "$baseline"
    sample "cache hit time" store "$round" "$(awk -v a="$not_modified_ms" -v b="$TOTAL_MS" 'BEGIN {print a + b}')"
    time_downloads "$(url ours-distant "/eight/$round")"
    sample "cache hit time" none "$round" "$TOTAL_MS"
    sample "cache cold time" none "$round" "$TOTAL_MS"
    # Cache these objects, then restart so that the sidecar has no record of them in memory.
    time_downloads "$(url ours-cache "/eight/$round-@")"
    stop ours-cache
    start_cache_proxies ours-cache
    time_downloads "$(url ours-cache "/eight/$round-@")"
    sample "cache cold time" ours "$round" "$TOTAL_MS"
  done
}

# Measures cache misses, which are written to the store while they are downloaded.
measure_cache_fill() {
  local round program
  start_cache_proxies ours-cache ours-distant
  for ((round = 1; round <= ROUNDS; round++)); do
    say "8 MiB cache fill, round $round of $ROUNDS"
    for program in $(rotate "$round" ours-cache ours-distant); do
      cpu_begin "$program"
      time_downloads "$(url "$program" "/eight/fill-$round-@")"
      cpu_end
      [[ $program == ours-distant || $CACHE_STATUS == *stored* ]] || die "the response was not cached: $CACHE_STATUS"
      sample "cache fill time" "$(report_name "$program")" "$round" "$TOTAL_MS"
      sample "cache fill cpu" "$(report_name "$program")" "$round" "$(divide "$CPU_US" "$(((CACHE_DOWNLOADS + 1) * 1000))")"
    done
  done
}

# Requests cached objects while the store accepts connections but never responds.
measure_cache_hung() {
  local round limit=250
  start_cache_proxies ours-cache ours-distant
  for ((round = 1; round <= ROUNDS; round++)); do
    say "unresponsive store, round $round of $ROUNDS"
    warm_cache ours-cache "/eight/hung-$round"
    kill -STOP "${PID[store]}"
    time_downloads "$(url ours-distant "/eight/hung-$round")"
    uncached_ms=$TTFB_MS
    time_downloads "$(url ours-cache "/eight/hung-$round")"
    sample "cache hung before" ours "$round" "$(max_extra_ttfb "$uncached_ms")"
    time_downloads "$(url ours-cache "/eight/hung-$round")"
    sample "cache hung after" ours "$round" "$(max_extra_ttfb "$uncached_ms")"
    kill -CONT "${PID[store]}"
    await_response store "${PORTS[store]}" /minio/health/ready
    # Restart the sidecar, because it would only retry the store after a delay.
    stop ours-cache
    start_cache_proxies ours-cache
  done
}

# max_extra_ttfb BASELINE_MS: prints how far the slowest time to first byte exceeded the baseline.
max_extra_ttfb() { awk -v baseline="$1" 'NR > 1 && $1 * 1000 > max {max = $1 * 1000} END {print (max > baseline ? max - baseline : 0)}' "$WORK/times"; }

# Measures the overhead for responses that are too small to be cached.
measure_cache_small() {
  local round program
  start_proxies ours ours-near
  for ((round = 1; round <= ROUNDS; round++)); do
    say "1 KiB GET through a cache, round $round of $ROUNDS"
    for program in $(rotate "$round" ours ours-near); do
      run_wrk "$program" 32 "$LOAD_SECONDS"
      if [[ $program == ours ]]; then program=none; else program=ours; fi
      sample "cache small cpu" "$program" "$round" "$(divide "$CPU_US" "$REQUESTS")"
    done
  done
}

# Measures memory while many large responses are being written to the store.
measure_cache_memory() {
  local idle
  say "$CACHE_CONCURRENCY concurrent downloads of 1 GiB"
  start_proxies ours-near
  sleep 2
  idle=$(charged_mib ours-near)
  peak_begin ours-near
  curl -sS --max-time 15 --limit-rate 10M -Z --parallel-immediate --parallel-max "$CACHE_CONCURRENCY" -o /dev/null "$(url ours-near "/huge/[1-$CACHE_CONCURRENCY]")" 2>/dev/null || true
  peak_end ours-near
  sample "cache memory" ours 1 "$(awk -v now="$PEAK_MIB" -v idle="$idle" 'BEGIN {print now - idle}')"
}

# Measures peak memory with slow readers of a cached object and concurrent cache fills.
measure_cache_crowd() {
  local round readers
  for ((round = 1; round <= ROUNDS; round++)); do
    say "50 readers, and 10 concurrent downloads of 1 GiB, round $round of $ROUNDS"
    stop ours-near
    start_proxies ours-near
    warm_cache ours-near "/eight/$round"
    peak_begin ours-near
    download_concurrently 50 500k "/eight/$round#[1-50]" &
    readers=$!
    download_concurrently 10 10M "/huge/crowd-$round-[1-10]"
    wait "$readers"
    peak_end ours-near
    sample "cache crowd memory" ours "$round" "$PEAK_MIB"
  done
}

# download_concurrently COUNT RATE PATHS: runs COUNT rate-limited downloads for up to 12 seconds.
download_concurrently() { curl -sS --max-time 12 --limit-rate "$2" -Z --parallel-immediate --parallel-max "$1" -o /dev/null "$(url ours-near "$3")" 2>/dev/null || true; }

# Measures a newly started sidecar reading objects that another sidecar cached.
measure_cache_pods() {
  local round python dir=$WORK/files/tables before
  python=$("$REPO/hack/tool" python-clients) || die "the Python clients cannot be installed (see above)"
  mkdir -p "$dir"
  "$python" "$BENCH/lib/tables.py" make "$dir"
  head -c $((24 << 20)) /dev/urandom >"$dir/parts"
  touch -d yesterday "$dir"/*
  start_cache_proxies ours-distant
  for ((round = 1; round <= ROUNDS; round++)); do
    say "objects cached by another pod, round $round of $ROUNDS"
    ln -s tables "$dir-$round"
    start_cache_proxies ours-cache
    aws_s3_copy "tables-$round/parts"
    "$python" "$BENCH/lib/tables.py" read "$(url ours-cache "")" "tables-$round" >/dev/null
    stop ours-cache
    start_cache_proxies ours-cache
    aws_s3_copy "tables-$round/parts"
    before=$(received_bytes ours-cache)
    sample "cache pods parts" ours "$round" "$(awk -v bytes="$before" 'BEGIN {print bytes * 100 / (24 * 2 ^ 20)}')"
    sample "cache pods time" ours "$round" "$("$python" "$BENCH/lib/tables.py" read "$(url ours-cache "")" "tables-$round")"
    sample "cache pods column" ours "$round" "$((($(received_bytes ours-cache) - before) >> 10))"
    before=$(received_bytes ours-distant)
    sample "cache pods time" none "$round" "$("$python" "$BENCH/lib/tables.py" read "$(url ours-distant "")" "tables-$round")"
    sample "cache pods column" none "$round" "$((($(received_bytes ours-distant) - before) >> 10))"
    stop ours-cache
  done
}

aws_s3_copy() {
  AWS_ACCESS_KEY_ID=reader AWS_SECRET_ACCESS_KEY=reader AWS_REGION=us-east-1 AWS_EC2_METADATA_DISABLED=true \
    "${python%/*}/aws" --endpoint-url "$(url ours-cache "")" s3 cp --only-show-errors "s3://$1" "$WORK/copy" >&2 || die "aws s3 cp failed for $1"
}

# Prints the number of bytes that a sidecar has received from its backends.
received_bytes() { curl -sS "http://127.0.0.1:${ADMIN_PORTS[$1]}/metrics" | awk '/^sidecar_http_received_bytes_total/ {sum += $2} END {printf "%d\n", sum}'; }

# Measures how much of an object stays uncached when the store has half the bandwidth of the backend.
measure_cache_slow() {
  local round stored store_port=${PORTS[store]}
  free_port
  PORTS[store]=$PORT
  start_script slow "$BENCH/lib/distance.py" "$PORT" "$store_port" 0 1000 $((CACHE_MB_PER_SECOND / 2))
  start_cache_proxies ours-cache
  for round in 1 2 3; do
    say "1 GiB with a store that is half as fast, $round of 3"
    curl -sS --fail --max-time 60 -o /dev/null "$(url ours-cache /huge/slow)" || die "curl failed"
  done
  # The sidecar finishes its pending writes before it exits.
  stop ours-cache
  stored=$(cache_status | sed -n 's/.*(\([0-9]*\) MiB) in .*/\1/p')
  sample "cache slow missing" ours 1 "$(awk -v stored="$stored" 'BEGIN {print (stored > 1024 ? 0 : 100 - stored / 10.24)}')"
}

cache_status() { "$WORK/sidecar" cache status --config "$WORK/sidecar-cache.yaml"; }

# Measures fresh hits, which are served without contacting the backend.
measure_cache_nginx() {
  local round program
  start_proxies ours-near
  start_nginx_cache
  warm_cache ours-near /lasting/a
  time_downloads "$(url nginxcache /lasting/a)"
  for ((round = 1; round <= ROUNDS; round++)); do
    say "fresh 8 MiB responses, round $round of $ROUNDS"
    for program in $(rotate "$round" ours-near nginxcache); do
      cpu_begin "$program"
      time_downloads "$(url "$program" /lasting/a)"
      cpu_end
      [[ $program == nginxcache ]] || program=ours
      sample "cache fresh time" "$program" "$round" "$TOTAL_MS"
      sample "cache fresh cpu" "$program" "$round" "$(divide "$CPU_US" "$(((CACHE_DOWNLOADS + 1) * 1000))")"
    done
  done
}

# Counts all cached responses, as the janitor does. Time should grow linearly with the count, and memory
# should stay constant.
measure_cache_many() {
  local count program usage cpu peak
  for count in $((CACHE_MAX_ENTRIES / 10)) $CACHE_MAX_ENTRIES; do
    say "a cache with $count responses"
    stop distance
    start_script crowded "$BENCH/lib/crowded_bucket.py" "${PORTS[distant]}" "$count"
    usage=$(SIDEKICK_CACHE_ENDPOINT=$(url distant "") SIDEKICK_CACHE_BUCKET=bench SIDEKICK_CACHE_ACCESS_KEY=bench-user \
      SIDEKICK_CACHE_SECRET_KEY=not-a-secret-at-all python3 "$BENCH/lib/peak.py" "$WORK/sidecar" cache status) || die "failed to count the cached responses"
    if ((count == CACHE_MAX_ENTRIES)); then program=ours; else program=tenth; fi
    read -r cpu peak <<<"$usage"
    sample "cache many cpu" "$program" 1 "$cpu"
    sample "cache many memory" "$program" 1 "$peak"
    stop crowded
  done
}

report_name() { if [[ $1 == ours-cache ]]; then echo ours; else echo none; fi; }

# Like start_proxies, but does not verify responses: the delayed backend returns the same bodies as the direct
# one.
start_cache_proxies() {
  local name
  for name in "$@"; do
    [[ -n ${PID[$name]:-} ]] || start_proxy "$name"
  done
}
