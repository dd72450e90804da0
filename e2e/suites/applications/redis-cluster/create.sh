#!/usr/bin/env bash
expect '*All 16384 slots covered*' \
  timeout "$TIMEOUT" redis-cli --cluster create "$REDIS_0:6379" "$REDIS_1:6379" "$REDIS_2:6379" --cluster-yes
