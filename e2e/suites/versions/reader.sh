# shellcheck shell=busybox
# The commands that storage.rs runs in a reader. An argument is the number of a step, unless stated otherwise.
STORE=http://127.0.0.1:7070
POD=$(hostname)

http() { curl -sS --max-time 30 --fail-with-body "$@"; }
s3() { $S3_CURL -S --max-time 30 --fail "$@"; }

fail() {
  echo "$*" >&2
  return 1
}

# Prints nothing but `ok` unless a request fails.
run_load() {
  trap exit TERM
  seq "$OBJECT_LINES" >/tmp/numbers
  while sleep 0.3; do
    for port in $PORTS; do s3 "http://127.0.0.1:$port/data/numbers" | cmp - /tmp/numbers; done
    http -o /dev/null -X PUT --data "$(date +%s)" "$STORE/map?k=$POD"
    echo ok
  done
}

object() { seq "$1" 400000; }

upload() {
  object "$1" >/tmp/upload
  s3 --upload-file /tmp/upload "http://127.0.0.1:${PORTS%% *}/data/step-$1"
}

expect_hits() {
  for port in $PORTS; do
    status=$(s3 -o /tmp/body --write-out '%header{cache-status}' "http://127.0.0.1:$port/data/step-$1")
    # The load's log reports a wrong byte, so that a retry cannot hide it.
    object "$1" | cmp - /tmp/body >/proc/1/fd/1 2>&1
    echo "$status" | grep -qE 'hit|fwd-status=304|body-from-store' || fail "port $port missed step-$1: $status"
  done
}

write_keys() {
  for key in kept deleted; do http -X PUT --data "$POD-$1" "$STORE/map?k=$key.$POD.$1"; done
}

delete_peer_key() {
  for reader in $READERS; do
    [ "$reader" != "$POD" ] || continue
    http "$STORE/value?k=deleted.$reader.$1&timeout=25s"
    http -X DELETE "$STORE/map?k=deleted.$reader.$1"
  done
}

expect_keys() {
  for reader in $READERS; do
    [ "$(http "$STORE/value?k=kept.$reader.$1")" = "$reader-$1" ] || fail "kept.$reader.$1 is lost"
  done
  keys=$(http "$STORE/keys")
  ! echo "$keys" | grep -qF '"deleted.' || fail "a deleted key is listed: $keys"
}
