# shellcheck shell=busybox
# Calls every part from the time that /tmp/start exists until /tmp/stop does. No retry hides a failure.
#
# Prints lines of `UNIX-TIME PART OUTCOME DETAIL`. The outcome is `ok`, `failed` for an error, `throttled` for MinIO's
# own rejection, `stale` for a missed write of another pod, or `wrong` for a response that no fault excuses.
set -u
trap exit TERM
cd /tmp || exit
# A disconnected node has no DNS. The timeout is shorter than the time that Kubernetes takes to notice such a node.
OPTIONS="-sS --max-time 30 --resolve web:80:$WEB_SERVICE_HOST --resolve minio:9000:$MINIO_SERVICE_HOST"
POD=$(hostname)
BUCKET=http://minio:9000/data
STORE=http://127.0.0.1:7070
SLOW_READERS=8

main() {
  seq "$OBJECT_LINES" >numbers
  touch kv.previous kv.deleted
  until [ -e start ]; do sleep 1; done
  for part in web s3 db; do repeat & done
  if [ "$ROLE" = client ]; then
    for part in kv slow cold sessions; do repeat & done
  fi
  wait
  touch stopped
  while :; do sleep 1; done
}

repeat() {
  round=0
  until [ -e stop ]; do
    "${ROLE}_$part"
    round=$((round + 1))
    sleep 1
  done
}

record() { echo "$(date +%s) $part $(echo "$*" | head -c 300 | tr -c ' -~' ' ')"; }

record_failure() {
  case $1 in
    *"returned error: 429"*) record throttled ;;
    *) record failed "$1" ;;
  esac
}

# call COMMAND...: saves the output in PART.out, and records a failure.
call() {
  "$@" >"$part.out" 2>"$part.err" && return
  record_failure "$(cat "$part.err" "$part.out")"
  return 1
}

# expect DESCRIPTION: compares the last output with stdin.
expect() {
  if difference=$(cmp - "$part.out" 2>&1); then record ok; else record wrong "$1: $difference"; fi
}

http() { curl $OPTIONS --fail-with-body "$@"; }
s3() { $S3_CURL $OPTIONS --fail-with-body "$@"; }
db() { timeout 30 valkey-cli -h "$DB_SERVICE_HOST" "$@"; }
store() { timeout 30 valkey-cli -e -p "$STORE_REDIS_PORT" "$@"; }

# Sends 200 requests on one connection. A server's name is in both the body and a header.
client_web() {
  call http --fail-early --rate 20/s --write-out ' %header{x-served-by}\n' 'http://web/[1-200]' || return
  if [ "$(grep -c '^\(web-[a-z0-9-]*\) \1$' web.out)" = 200 ]; then
    record ok
  else
    record wrong "$(sort web.out | uniq -c | sort -n)"
  fi
}

# Reads a range of a shared object, and all of an object that is overwritten every ten rounds.
client_s3() {
  offset=$((round * 7919 % OBJECT_LINES))
  call s3 --range "$offset-$((offset + 49999))" "$BUCKET/numbers" &&
    tail -c "+$((offset + 1))" numbers | head -c 50000 | expect "the range at $offset"
  if [ -z "${object:-}" ] || [ $((round % 10)) = 0 ]; then
    object=${object:-$POD-$round}
    # All versions have the same size.
    seq $((1000000 + round)) $((1040000 + round)) >version
    # A failed upload may still arrive, so its key is abandoned.
    call s3 --upload-file version "$BUCKET/$object" || { object=; return; }
  fi
  call s3 "$BUCKET/$object" && expect "the object $object" <version
}

# Each reader pauses for long enough to fill every buffer. Half of them bypass the cache, and so stall the mesh.
client_slow() {
  if [ -z "${checksum:-}" ]; then
    seq 2000000 >large
    call s3 --upload-file large "$BUCKET/large-$POD" || return
    checksum=$(md5sum <large)
  fi
  for reader in $(seq "$SLOW_READERS"); do read_slowly & done
  wait
}

read_slowly() {
  [ $((reader % 2)) = 0 ] || set -- --header 'Cache-Control: no-cache, no-store'
  actual=$(s3 "$@" "$BUCKET/large-$POD" 2>"slow.$reader.err" | { sleep 15 && md5sum; })
  if [ -s "slow.$reader.err" ]; then
    record_failure "$(cat "slow.$reader.err")"
  elif [ "$actual" = "$checksum" ]; then
    record ok
  else
    record wrong "a paused download has another checksum"
  fi
}

# Reads a new version of a large object, of which the cache has only the middle. The sidecar then needs several
# responses from MinIO, which may start throttling between them.
client_cold() {
  cold=${cold:-cold-$POD-$round}
  seq "$round" $((round + 3000000)) >cold
  call s3 --upload-file cold "$BUCKET/$cold" || { cold=; return; }
  # An object is not cached until it is two seconds old.
  sleep 3
  call s3 --range 9000000-9999999 "$BUCKET/$cold" || return
  call s3 --limit-rate 4M "$BUCKET/$cold" && expect "the object $cold" <cold
}

# The blocking call is nearly always open when Valkey dies, and must then end.
client_db() {
  call db blpop empty 4 || return
  seq -s , "$round" $((round + 5000)) >message
  call db echo "$(cat message)" && expect "the echo" <message
}

# Each key is written once and deleted once, so a key that has disappeared from the list must never return.
client_kv() {
  call http -X PUT --data "value-of-$POD.$round" "$STORE/map?k=$POD.$round"
  [ "$round" -lt "$LIVE_KEYS" ] || call http -X DELETE "$STORE/map?k=$POD.$((round - LIVE_KEYS))"
  call http "$STORE/keys?prefix=client-" || return
  grep -o '"key":"[^"]*' kv.out | cut -d '"' -f 4 >kv.current
  returned=$(awk 'FILENAME == "kv.current" { listed[$0] = 1; next } $0 in listed' kv.current kv.deleted)
  [ -z "$returned" ] || record wrong "resurrected keys: $returned"
  awk 'FILENAME == "kv.current" { listed[$0] = 1; next } !($0 in listed)' kv.current kv.previous >>kv.deleted
  cp kv.current kv.previous
  call http "$STORE/map?$(sed 's/^/k=/' kv.current | paste -s -d '&')" || return
  if wrong=$(grep -v '^\(.*\)=value-of-\1$' kv.out); then record wrong "values: $wrong"; else record ok; fi
}

# write COMMAND...: repeats a write that has failed, so that the number of keys stays known.
write() { call store "$@" || call store "$@"; }

# Logs in, logs out of an older session, and leaves a third to expire. Valkey tells the other clients how far this got.
client_sessions() {
  write set "session.$POD.$round" "$round" ex 600 && write set "expiring.$POD.$round" 1 ex 5 &&
    write del "session.$POD.$((round - LIVE_KEYS))" || return
  check_sessions "$POD" "$round"
  db set "$POD" "$round" >/dev/null 2>&1 || return
  for peer in $CLIENTS; do
    latest=$(db get "$peer" 2>/dev/null) || return
    [ -z "$latest" ] || check_sessions "$peer" "$latest"
  done
}

# check_sessions POD ROUND: also renews the session that ends next, which must not undo its logout.
check_sessions() {
  call store mget "session.$1.$2" "session.$1.$(($2 - LIVE_KEYS))" || return
  if [ "$(cat sessions.out)" = "$2" ]; then
    record ok
  else
    record "$([ "$1" = "$POD" ] && echo wrong || echo stale)" "$1 in round $2: $(cat sessions.out)"
  fi
  call store expire "session.$1.$(($2 - LIVE_KEYS + 1))" 600
}

stranger_web() { expect_rejection http http://web/; }
stranger_s3() { expect_rejection s3 --range 0-9 "$BUCKET/numbers"; }
stranger_db() { expect_rejection db ping; }

# Other errors, such as a timeout, are not recorded: they prove neither a rejection nor an admission.
expect_rejection() {
  if output=$("$@" 2>&1); then
    record wrong "admitted: $output"
  elif echo "$output" | grep -qE 'error: 403|reset by peer|closed the connection|Empty reply'; then
    record ok
  fi
}

main
