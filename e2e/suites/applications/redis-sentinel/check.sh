#!/usr/bin/env bash
sentinel() { redis-cli -h "$1" -p 26379 sentinel "$2" main; }
addresses() { sentinel "$1" "$2" | sed -n '/^ip$/{n;p}' | sort | xargs; }
count_peers() { addresses "$1" sentinels | wc -w; }
write_to_primary() { redis-cli -h "$(addresses "$REDIS_1" master)" set key "$1"; }

expect OK write_to_primary before
for pod in "$REDIS_0" "$REDIS_1" "$REDIS_2"; do
  await "$(printf '%s\n' "$REDIS_1" "$REDIS_2" | sort | xargs)" addresses "$pod" replicas
  await 2 count_peers "$pod"
  await before redis-cli -h "$pod" get key
done

redis-cli -h "$REDIS_0" shutdown nosave
await OK write_to_primary after
for pod in "$REDIS_1" "$REDIS_2"; do
  await after redis-cli -h "$pod" get key
done
