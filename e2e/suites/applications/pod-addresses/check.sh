#!/usr/bin/env bash
# nginx and Prometheus call pod IPs, as an ingress controller and a monitoring system do.
cat >nginx.conf <<END
events {}
http {
  upstream both { server $WEB_0:8080; server $WEB_1:8080; }
  upstream one { server $WEB_1:8081 max_fails=0; server $WEB_0:8081 max_fails=0; }
  server {
    listen 127.0.0.1:8000;
    location /both { proxy_pass http://both; }
    location /one { proxy_pass http://one; }
  }
}
END
cat >prometheus.yml <<END
scrape_configs:
- {job_name: web, scrape_interval: 5s, static_configs: [{targets: ["$WEB_0:8080", "$WEB_1:8080"]}]}
END
nginx -c /tmp/nginx.conf
prometheus --log.level=warn &
call() { curl -sS -m 30 "$@"; }

for pod in web-0 web-1 web-0 web-1; do
  expect "$pod $POD_IP" call -d order 127.0.0.1:8000/both
done
expect 'curl: (7)*' call empty:8080

# A sidecar learns from the first connection that a pod's port is closed. nginx repeats a GET after any error, but a
# POST only if connect() failed.
expect "web-0 $POD_IP" call 127.0.0.1:8000/one
for _ in {1..6}; do
  expect "web-0 $POD_IP" call -d order 127.0.0.1:8000/one
done
await "web-1 $POD_IP" call dual-stack:8080
for _ in {1..4}; do
  expect "web-1 $POD_IP" call dual-stack:8080
done

await '*,"42"]*' call 127.0.0.1:9090/api/v1/query -d 'query=sum(orders)'
