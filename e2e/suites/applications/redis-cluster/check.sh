#!/usr/bin/env bash
count_members() { redis-cli -h "$1" cluster nodes | grep -c 'master - .* connected'; }

for pod in "$REDIS_0" "$REDIS_1" "$REDIS_2"; do
  await 3 count_members "$pod"
  await 'cluster_state:ok*' redis-cli -h "$pod" cluster info
done
for pod in redis-{0,1,2}.redis; do
  await PONG timeout 10 redis-cli -h "$pod" ping
  # Each of these keys belongs to a different member.
  for key in a b c; do
    expect OK redis-cli -c -h "$pod" set "$key" "$pod"
    expect "$pod" redis-cli -c -h "$REDIS_0" get "$key"
  done
done
