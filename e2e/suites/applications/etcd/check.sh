#!/usr/bin/env bash
await OK etcdctl --endpoints etcd:2379 put key value
for member in etcd-{0,1,2}.etcd; do
  await value etcdctl --endpoints "$member:2379" get key --print-value-only
done
