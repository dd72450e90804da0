# shellcheck shell=bash
# Manages the cluster's processes. NAME.pid contains "pid start-time". A PID is only trusted if the process
# has that start time and runs one of our binaries, so a stale file after a crash or reboot never targets an
# unrelated process.

# start NAME BINARY ARGS...: within on_node, the process runs in that node's network namespace.
start() {
  local name=$1
  shift
  is_running "$name" && return 0
  # Close the lock descriptor, or the server would hold the lock for as long as it runs.
  setsid "${NODE_EXEC[@]}" "$BIN/$1" "${@:2}" >>"$RUN_DIR/log/$name.log" 2>&1 </dev/null 9>&- &
  local pid=$!
  echo "$pid $(start_time "$pid")" >"$RUN_DIR/$name.pid"
  # pid_of only recognizes the process after it has called exec.
  await 20 "$name to start" started_or_exited "$name" "$pid" || true
}

started_or_exited() { is_running "$1" || [[ ! -d /proc/$2 ]]; }

# await_component SECONDS NAME CHECK: waits until CHECK succeeds. Fails early if the component exits.
await_component() {
  if await "$1" "$2" ready_or_exited "$2" "$3" && is_running "$2"; then return 0; fi
  show_log "$2"
  return 1
}

ready_or_exited() { "$2" || has_exited "$1"; }

start_time() { sed 's/.*) //' "/proc/$1/stat" 2>/dev/null | cut -d' ' -f20; }

pid_of() {
  local pid started_at
  [[ -f $RUN_DIR/$1.pid ]] && read -r pid started_at <"$RUN_DIR/$1.pid" || return 1
  [[ -n $started_at && $(start_time "$pid") == "$started_at" ]] || return 1
  [[ $(readlink "/proc/$pid/exe") == "$CACHE/tools/"* ]] || return 1
  echo "$pid"
}

is_running() { pid_of "$1" >/dev/null; }

has_exited() { ! is_running "$1"; }

# stop NAME [SECONDS]: sends SIGTERM, then SIGKILL after SECONDS (default: 10).
stop() {
  local pid
  if pid=$(pid_of "$1"); then
    kill -TERM "$pid" 2>/dev/null || true
    await "${2:-10}" "$1 to exit" has_exited "$1" || { kill -KILL "$pid" 2>/dev/null || true; await 10 "$1 to exit" has_exited "$1"; }
  fi
  rm -f "$RUN_DIR/$1.pid"
}

# Prints the end of the log of a component that failed to start.
show_log() {
  say "last lines of $RUN_DIR/log/$1.log:"
  tail -8 "$RUN_DIR/log/$1.log" >&2 || true
}

require_free_port() {
  local owner
  owner=$(ss -Hltnp "sport = :$1" 2>/dev/null | head -1) || true
  [[ -z $owner ]] || die "port $1 is in use: $owner" "stop that process and run again"
}
