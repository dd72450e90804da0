#!/usr/bin/env bash
# Precedes each application's scripts, which run as a Job next to its manifests. POD_IP holds the Job's address, and
# variables such as REDIS_0 hold those of the other pods.

TIMEOUT=150

# expect PATTERN COMMAND...: runs the command once, and fails unless its output matches the glob pattern.
expect() {
  local output
  output=$("${@:2}" 2>&1) || true
  # shellcheck disable=SC2053 # the right side is a pattern
  [[ $output == $1 ]] || { echo "${*:2}: expected '$1', got '$output'"; return 1; }
}

# await PATTERN COMMAND...: like expect, but repeats the command for up to TIMEOUT seconds.
await() {
  local deadline=$((SECONDS + TIMEOUT)) failure
  until failure=$(expect "$@"); do
    ((SECONDS < deadline)) || { echo "after $TIMEOUT s, $failure"; return 1; }
    sleep 1
  done
}
