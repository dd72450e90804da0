# What one does with this project. `make` lists it.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
# Always of the whole workspace: another selection would compile its crates again with other features.
CARGO := cargo --locked
export CARGO_TERM_PROGRESS_WHEN ?= never

.PHONY: help
help: ## List these targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  %-14s %s\n", $$1, $$2}' Makefile

.PHONY: try
try: ## Build the sidecar, start it before three backends and kill one under load: no root, no cluster
	@e2e/try

.PHONY: demo
demo: ## Bring up a cluster, install the operator and watch the injected sidecar balance
	@e2e/demo

PARTS := lint test-unit test-unsafe test-faults test-s3 test-protocols test-databases test-transparency test-chart test-e2e
# With `+` between what runs side by side: see .ci/test.
LANES := lint test-unit+test-unsafe,test-faults,test-s3,test-protocols,test-databases,test-transparency,test-chart test-e2e
# Clippy as the compiler of our own crates: what these build is linted while it is compiled, and nothing is compiled twice for it.
SELDOM := test-brokers test-long test-spark test-cert-manager test-conformance test-versions
test $(PARTS) $(SELDOM): export RUSTC_WORKSPACE_WRAPPER := clippy-driver
test $(PARTS) $(SELDOM): export CLIPPY_ARGS := -D__CLIPPY_HACKERY__warnings

.PHONY: test
test: ## Run everything: lint, unit, sanitizer, fault, client, database, transparency, chart, API-server and real-cluster tests
	.ci/test $(LANES)

.PHONY: test-long
test-long: ## Run the scenarios on a real cluster that take minutes each (part of `release`, not of `test`)
	$(CARGO) build --workspace --bins
	IMAGES_BIN="$${CARGO_TARGET_DIR:-target}/$$(rustc -vV | sed -n 's/^host: //p')/debug" e2e/cluster/images
	TESTS=disruptions e2e/run long::

.PHONY: test-unit
test-unit: ## Run the tests that need no cluster (the API server's among them)
	$(CARGO) test --no-fail-fast --workspace --lib --bins --test apiserver --test cache --test files --test http --test http2 --test identity --test kv --test l4 --test policy_api --test process --test re2 --test snapshot

.PHONY: test-unsafe
test-unsafe: ## Run the tests of the modules with unsafe code under AddressSanitizer
	.ci/sanitized

.PHONY: test-faults
test-faults: ## Run the sidecar under load while backends, networks and clients misbehave; prints what failed
	.ci/package haproxy nginx-light:nginx nftables:nft iproute2:ip util-linux:unshare
	$(CARGO) test --workspace --test faults -- --nocapture

.PHONY: test-s3
test-s3: ## Run S3 clients through the sidecar against MinIO, which is built once
	.ci/package rclone
	$(CARGO) build --workspace --bins
	$(CARGO) test --workspace --test s3

.PHONY: test-protocols
test-protocols: ## Run WebSocket, gRPC and ACME clients and a browser with the sidecar, and count what a request costs
	.ci/package chromium chromium-driver:chromedriver libnss3-tools:certutil valgrind nghttp2-client:h2load nginx-light:nginx curl tinyproxy-bin:tinyproxy iproute2:ip util-linux:unshare
	$(CARGO) build --workspace --bins
	e2e/bench/instructions --limits "$${CARGO_TARGET_DIR:-target}/$$(rustc -vV | sed -n 's/^host: //p')/debug/sidecar"
	$(CARGO) test --workspace --test protocols

.PHONY: test-databases
test-databases: ## Run clients of PostgreSQL, Redis and DNS through the sidecar against real servers
	.ci/package postgresql-15:/usr/lib/postgresql/15/bin/initdb redis-server nats-server bind9-dnsutils:dig nftables:nft iproute2:ip util-linux:unshare
	$(CARGO) build --workspace --bins
	$(CARGO) test --workspace --test databases

.PHONY: test-transparency
test-transparency: ## Run gRPC and HTTP clients and servers directly and through the sidecar, and compare what they observe
	$(CARGO) build --workspace --bins
	e2e/transparency/run --seed 1 --scenarios 20 --max-failures 5 --sidecar "$${CARGO_TARGET_DIR:-target}/$$(rustc -vV | sed -n 's/^host: //p')/debug/sidecar"

.PHONY: test-brokers
test-brokers: ## Run clients of Kafka, MongoDB and RabbitMQ through the sidecar against real servers (not part of `test`: downloads 700 MB, once)
	.ci/package rabbitmq-server:/usr/lib/rabbitmq/bin/rabbitmq-server iproute2:ip util-linux:unshare
	$(CARGO) build --workspace --bins
	$(CARGO) test --workspace --test brokers

.PHONY: test-chart
test-chart: ## Lint, render and unit-test the Helm chart
	.ci/package openssl
	charts/test

.PHONY: test-e2e
test-e2e: ## Run the scenarios on a real cluster, which is brought up for it and taken down
	$(CARGO) build --workspace --bins
	IMAGES_BIN="$${CARGO_TARGET_DIR:-target}/$$(rustc -vV | sed -n 's/^host: //p')/debug" e2e/cluster/images
	e2e/run

.PHONY: test-spark
test-spark: ## Run Spark jobs on a real cluster (not part of `test`: downloads 1 GB and makes an image, once)
	$(CARGO) build --workspace --bins
	IMAGES_BIN="$${CARGO_TARGET_DIR:-target}/$$(rustc -vV | sed -n 's/^host: //p')/debug" e2e/cluster/images
	e2e/spark/build >/dev/null
	TESTS=spark e2e/run

.PHONY: test-cert-manager
test-cert-manager: ## Run the operator with certificates of cert-manager, which is built once (not part of `test`)
	$(CARGO) build --workspace --bins
	IMAGES_BIN="$${CARGO_TARGET_DIR:-target}/$$(rustc -vV | sed -n 's/^host: //p')/debug" e2e/cluster/images
	TESTS=cert_manager e2e/run

.PHONY: test-conformance
test-conformance: ## Run Gateway API's own tests for service meshes on a real cluster (not part of `test`: some ten minutes)
	$(CARGO) build --workspace --bins
	export IMAGES_BIN="$$(realpath "$${CARGO_TARGET_DIR:-target}")/$$(rustc -vV | sed -n 's/^host: //p')/debug"; e2e/cluster/images && e2e/conformance/run

.PHONY: test-versions
test-versions: ## Run the operator together with that of an earlier commit, which is built once (not part of `test`)
	$(CARGO) build --workspace --bins
	IMAGES_BIN="$${CARGO_TARGET_DIR:-target}/$$(rustc -vV | sed -n 's/^host: //p')/debug" e2e/cluster/images
	TESTS=versions e2e/run

.PHONY: lint
lint: ## Check format, lints, imports, licences, shell scripts, Go and Python, that generated files are current, and the manual
	cargo fmt --all --check
	$(CARGO) test --workspace --all-targets --no-run
	.ci/borders
	.ci/licences
	.ci/shellcheck
	.ci/lint-go-python
	.ci/generated
	.ci/manual

.PHONY: fuzz
fuzz: ## Fuzz what parses foreign bytes, for FUZZ_SECONDS (60) each; the unit tests replay the corpus
	.ci/fuzz

.PHONY: audit
audit: ## Check all dependencies against the advisory database (needs the network)
	"$$(.ci/prebuilt cargo-deny)" --locked check advisories

.PHONY: generate
generate: ## Write the CRDs, the references, the chart's files and deploy/
	$(CARGO) build --workspace --bins
	.ci/generate

.PHONY: image
image: ## Build the images with docker, podman or buildah, whichever is there
	e2e/cluster/images

.PHONY: release
release: test-long ## Make all that a release publishes, in target/dist: chart, images, programs, bills of materials, checksums
	deploy/release

.PHONY: test-release
test-release: release ## Install that release from its archive, from git and into a cluster, away from the checkout (not part of `test`)
	deploy/test-release

.PHONY: bench
bench: ## Measure webhook and sidecar, and compare with HAProxy, nginx and Envoy, with the cluster down
	e2e/bench/run

.PHONY: bench-http
bench-http: ## Measure only what goes through the proxies
	e2e/bench/run http start

.PHONY: bench-l4
bench-l4: ## Measure TCP and UDP listeners, and compare with HAProxy and nginx
	e2e/bench/run l4

.PHONY: bench-operator
bench-operator: ## Measure the operator with a real API server with thousands of pods and hundreds of policies
	$(CARGO) bench --profile release --workspace --bench webhook
	$(CARGO) bench --profile release --workspace --bench scale

.PHONY: bench-kv
bench-kv: ## Measure the key-value store against Redis, groups of stores, and the core by itself
	e2e/bench/run kv

.PHONY: bench-cache
bench-cache: ## Measure the S3 cache, with a store near by and a backend far away
	e2e/bench/run cache

.PHONY: cluster-up
cluster-up: ## Bring up a real cluster: KUBECONFIG's, kind's, or one node from source
	e2e/cluster/up

.PHONY: cluster-down
cluster-down: ## Take the cluster down and leave nothing running
	e2e/cluster/down
