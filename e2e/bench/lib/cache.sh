# shellcheck shell=bash
# S3 cache benchmarks, with a local store and a backend limited to 20 ms latency and 50 MB/s.

CACHE_DELAY_MS=20
CACHE_MB_PER_SECOND=50
# Number of measured downloads per sample, after one warm-up download.
CACHE_DOWNLOADS=6
CACHE_CONCURRENCY=100

prepare_cache() {
  local minio name
  minio=$("${ON_HOST[@]}" "$REPO/hack/tool" minio) || die "MinIO cannot be installed (see above)"
  for name in ours-cache ours-distant ours-near distant store; do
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

# Compares hit latency with the two things a hit waits for: the backend's 304 and the store's first byte.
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

# Measures memory while many large responses are being written to the store. The clients must be the bottleneck on any
# machine, or else the sockets' buffers stay empty.
measure_cache_memory() {
  local round idle
  for ((round = 1; round <= ROUNDS; round++)); do
    say "$CACHE_CONCURRENCY concurrent downloads of 1 GiB, round $round of $ROUNDS"
    stop ours-near
    start_proxies ours-near
    sleep 2
    idle=$(charged_mib ours-near)
    peak_begin ours-near
    download_concurrently "$CACHE_CONCURRENCY" 2M "/huge/$round-[1-$CACHE_CONCURRENCY]"
    peak_end ours-near
    sample "cache memory" ours "$round" "$(awk -v now="$PEAK_MIB" -v idle="$idle" 'BEGIN {print now - idle}')"
  done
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

# download_concurrently COUNT RATE PATHS: runs COUNT rate-limited downloads for up to 12 seconds. Fails unless each has
# completed or is under way by then, because a failed download takes no memory.
download_concurrently() {
  local results timed_out=28
  results=$(curl -sS --max-time 12 --limit-rate "$2" -Z --parallel-immediate --parallel-max "$1" -o /dev/null \
    -w '%{http_code} %{exitcode} %{size_download}\n' "$(url ours-near "$3")" 2>/dev/null) || true
  (($(grep -cE "^200 (0|$timed_out) [1-9]" <<<"$results") == $1)) ||
    die "some downloads of $3 failed; their count, HTTP status and curl's exit status:" "$(cut -d ' ' -f 1,2 <<<"$results" | sort | uniq -c)"
}

# Measures a newly started sidecar reading objects that another sidecar cached.
measure_cache_pods() {
  local round python dir=$WORK/files/tables before
  python=$("${ON_HOST[@]}" "$REPO/hack/tool" python-clients) || die "the Python clients cannot be installed (see above)"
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

report_name() { if [[ $1 == ours-cache ]]; then echo ours; else echo none; fi; }

# Like start_proxies, but does not verify responses: the delayed backend returns the same bodies as the direct
# one.
start_cache_proxies() {
  local name
  for name in "$@"; do
    [[ -n ${PID[$name]:-} ]] || start_proxy "$name"
  done
}
