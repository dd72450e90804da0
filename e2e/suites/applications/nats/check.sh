#!/usr/bin/env bash
# deliver FROM TO: publishes a message on one server, and prints it as a subscriber of another receives it.
deliver() {
  exec 3<>"/dev/tcp/$1/4222" 4<>"/dev/tcp/$2/4222"
  read -rt 10 _ <&3 && read -rt 10 _ <&4 || return
  printf 'CONNECT {}\r\nSUB orders 1\r\n' >&4
  printf 'CONNECT {}\r\n' >&3
  # The subscription takes a moment to reach the other server.
  for _ in {1..10}; do
    printf 'PUB orders 5\r\nhello\r\n' >&3
    if timeout 1 grep -m 1 -o hello <&4; then return; fi
  done
}

await hello deliver "$NATS_0" "$NATS_1"
await hello deliver "$NATS_1" "$NATS_2"
await hello deliver "$NATS_2" "$NATS_0"
