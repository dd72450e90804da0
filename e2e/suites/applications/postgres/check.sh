#!/usr/bin/env bash
query() { psql -XAt "dbname=postgres $1" -c "$2"; }

for host in postgres "$POSTGRES_0"; do
  expect "*pg_hba.conf rejects connection for host \"$POD_IP\"*" query "host=$host user=postgres" 'select 1'
  expect "$POD_IP|$POSTGRES_0" query "host=$host user=app" 'select inet_client_addr(), inet_server_addr()'
done
# libpq tries the next host only if connect() fails.
for _ in {1..5}; do
  expect 1 query 'host=standby,postgres user=app' 'select 1'
done
