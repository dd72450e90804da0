module sidecar.io/tests/cookie_client

go 1.26.0
