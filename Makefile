# Development tasks. `make` lists the common ones, and `make help-all` lists all.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
# Always select the whole workspace: a different package selection changes the features and recompiles dependencies.
CARGO := cargo --locked
export CARGO_TERM_PROGRESS_WHEN ?= never

# $(call describe,HEADING,PATTERN) prints the targets that match the pattern, with their descriptions.
describe = @awk -F ':.*\#\# ' 'BEGIN {print "$(1)"} /^($(2)):.*\#\# / {printf "  %-22s %s\n", $$1, $$2} END {print ""}' Makefile

.PHONY: help
help:
	$(call describe,Try it,try|demo|cluster-up|cluster-down)
	$(call describe,Build,build|generate|image|docs|docs-serve)
	$(call describe,Test,test|test-all|test-unit|lint)
	$(call describe,More,help-all)

.PHONY: help-all
help-all: ## List all targets, including single test suites, benchmarks and releases
	$(call describe,All targets,[a-z0-9-]+)

.PHONY: try
try: ## Build the sidecar, run it in front of three backends and kill one under load (no root, no cluster)
	@e2e/try

.PHONY: demo
demo: ## Start a cluster, install the operator, and show all four parts and the mesh
	@e2e/demo

# Each argument of hack/test is a stage. Within a stage, the lists between `+` run in parallel.
LINT := lint-rust+lint-scripts
FIRST_TIER := build-tests test-sockets+test-libs+test-api,test-chart,test-link
SERVERS := build-server-tests test-s3+test-privileged,test-transparency
# .ci/run leaves these to `qualify`.
SLOW_SERVERS := test-faults,test-protocols,test-databases+test-unsafe,test-instructions,test-chart-go,test-chart-monitoring test-kernels-short
DEBUG = $(abspath $(or $(CARGO_TARGET_DIR),target))/$(shell rustc -vV | sed -n 's/^host: //p')/debug

# `test-sockets` runs every integration test except these, which need more than loopback and have their own targets.
API_SUITES := operator/tests/apiserver e2e/tests/chart crds/tests/policy_api
OTHER_SUITES := sidecar/tests/faults sidecar/crates/s3-cache/tests/s3 $(addprefix e2e/tests/,brokers canary cert_manager \
	databases disruptions ipv6_only mesh multi_node protocols redis_clients s3 scenarios soak spark uninstall versions)
TEST_DIRS := $(wildcard */tests e2e/testkit/tests */crates/*/tests)
SUITES := $(patsubst %/main,%,$(basename $(wildcard $(TEST_DIRS:=/*.rs) $(TEST_DIRS:=/*/main.rs))))
SOCKET_TESTS := $(addprefix --test=,$(notdir $(filter-out $(API_SUITES) $(OTHER_SUITES),$(SUITES))))
API_TESTS := $(addprefix --test=,$(notdir $(API_SUITES)))
# The other scenarios need both IP families or a database image, or do not depend on the IP family.
IPV6_SCENARIOS := $(patsubst %,--skip=%::,all_parts applications configuration databases drill dual_stack platform references routes webhooks)
IPV6_SCENARIOS += --skip=examples::all_in_one
# These scenarios wait for minutes, need their own image, a browser or the whole cluster, or vary one that remains.
SLOW_SCENARIOS := applications:: dashboard:: databases:: cache::ten_times cache_group::eight_pods \
	all_parts::one_policy_permissive all_parts::one_policy_strict all_parts::several_policies_without_mesh \
	all_parts::several_policies_permissive drill:: mesh_switching::no_failures_with_hosts_file \
	examples::inbound_rollout_with_regular examples::tls_renewal key_value::groups_are_isolated key_value::named_store \
	key_value::synced_files mesh_access::network_policy mesh_addresses::one_policy
# Many tests wait on sockets and timers, so use more test threads than there are cores. The runner unlocks libtest's
# --report-time; setting the variable for cargo itself would rebuild dependencies.
TEST := hack/with-tools $(CARGO) --config 'target."cfg(all())".runner=["env","RUSTC_BOOTSTRAP=1"]' test --workspace --no-fail-fast
REDIS_PYTHON := "$$(hack/tool python-clients e2e/tests/redis_clients/requirements.txt)" -Bu
REPORT_TIME := -Zunstable-options --report-time
TEST_FLAGS := $(REPORT_TIME) --test-threads=8
# Go programs such as Helm, kubectl and the API server use less CPU time if they collect garbage less often.
test-%: export GOGC ?= 300
lint-%: export GOGC ?= 300
demo: export GOGC ?= 300
# rustc's allocator is faster with huge pages. Tests must not inherit this, because Redis reads it too.
build build-tests build-server-tests lint-rust: export MALLOC_CONF ?= thp:always,metadata_thp:always

.PHONY: test
test: ## Run the unit, socket, process, chart and API server tests (no root, no cluster)
	hack/test $(FIRST_TIER)

.PHONY: test-all
test-all: ## Run `lint` and `test`, then the real-server, fault, sanitizer, cluster and disruption tests (needs root on Debian)
	hack/test $(LINT) $(FIRST_TIER) $(SERVERS) $(SLOW_SERVERS) test-e2e

.PHONY: qualify
qualify: ## Run every suite that .ci/run leaves out, or those in QUALIFY, unless it has passed on this commit (needs root; takes hours)
	@hack/qualify $(QUALIFY)

.PHONY: test-unit
test-unit: ## Run only the Rust tests of `test`
	hack/test build-tests test-sockets+test-libs+test-api

.PHONY: test-servers
test-servers: ## Run the S3, transparency and privileged tests (needs root, no cluster)
	hack/test $(SERVERS)

.PHONY: build
build: ## Build debug binaries
	$(CARGO) build --workspace --bins

.PHONY: build-tests
build-tests:
	$(CARGO) test --workspace --no-run --lib --bins $(SOCKET_TESTS) $(API_TESTS)

.PHONY: build-server-tests
build-server-tests:
	$(CARGO) test --workspace --no-run --test=s3

.PHONY: test-images
test-images: build
	IMAGES_BIN=$(DEBUG) e2e/cluster/images

.PHONY: test-local
test-local: ## Run the unit, socket and process tests
	hack/test build-tests test-sockets+test-libs

.PHONY: test-sockets
test-sockets:
	$(TEST) $(SOCKET_TESTS) -- $(TEST_FLAGS) --skip privileged::

# These mostly compute, so they use the CPU time that is left while the other binaries wait on timers.
.PHONY: test-libs
test-libs:
	$(TEST) --lib --bins -- $(REPORT_TIME) --skip privileged::

.PHONY: test-api
test-api: ## Test the CRDs, chart, webhook and controller against a real API server
	$(TEST) $(API_TESTS) -- $(TEST_FLAGS)

.PHONY: test-link
test-link: ## Test the linker flags with an older and a newer glibc
	hack/test-link

.PHONY: test-privileged
test-privileged: ## Run the socket and process tests that create namespaces or filter packets
	hack/install-packages iproute2:ip mount nftables:nft procps:/bin/kill util-linux:unshare
	$(CARGO) test --workspace --lib --test http --test identity --test kv --test l4 --test process privileged::

.PHONY: test-overload
test-overload: ## Send a mesh ten times the load that fits in the default memory limit beside a full store (not in `test-all`; needs root and 20,000 open files, or 65,536 with OVERLOAD_STORED_MIB=0)
	OVERLOAD_LIMIT_MIB=128 OVERLOAD_STORED_MIB=$${OVERLOAD_STORED_MIB:-64} OVERLOAD_FACTOR=10 \
		$(CARGO) test --workspace --test identity overload:: -- --test-threads=1 --nocapture

.PHONY: test-kernels
test-kernels: ## Run the slow-peer, overload and redirect tests on Debian's kernels with cgroup v2, with a release build or KERNELS_SIDECAR (not in `test-all`)
	$(if $(KERNELS_SIDECAR),,$(CARGO) build --release --workspace --no-default-features --bin sidecar)
	e2e/kernels/run full $(or $(KERNELS_SIDECAR),$(dir $(DEBUG))release/sidecar)

.PHONY: test-kernels-short
test-kernels-short: $(if $(KERNELS_SIDECAR),,build) ## Run a few of the tests of `test-kernels` with a debug build
	e2e/kernels/run short $(or $(KERNELS_SIDECAR),$(DEBUG)/sidecar)

.PHONY: test-long
test-long: test-images ## Run the cluster scenarios that take minutes each (part of `release`, not of `test-all`)
	TESTS=disruptions e2e/run long::

.PHONY: test-unsafe
test-unsafe: ## Test the modules that contain unsafe code under AddressSanitizer
	hack/test-sanitized

.PHONY: test-arm64
test-arm64: ## Cross-build for arm64 and run the sidecar's socket and process tests under qemu-user (not in `test-all`)
	hack/test-arm64

.PHONY: check-plugin
check-plugin: ## Check that the kubectl plugin compiles for macOS and Windows (not in `test-all`)
	hack/check-plugin

.PHONY: test-faults
test-faults: ## Load-test the sidecar while injecting backend, network and client faults, and print the failures
	hack/install-packages haproxy nginx-light:nginx nftables:nft iproute2:ip util-linux:unshare
	$(CARGO) test --workspace --test faults -- --nocapture

.PHONY: test-s3
test-s3: build ## Run S3 clients through the sidecar against MinIO, and a sample of generated reads against an imitation of AWS
	hack/install-packages rclone openssl iproute2:ip mount util-linux:unshare
	$(CARGO) test --workspace --test s3
	e2e/s3-reads/run compare --seed 1 --reads 1500 --sidecar $(DEBUG)/sidecar
	e2e/s3-reads/run compare --seed 1 --reads 8000 --match 'fault=token-expires -mixture' --sidecar $(DEBUG)/sidecar
	e2e/s3-reads/run compare --seed 1 --reads 8000 --match 'gcs stored-gzip' --sidecar $(DEBUG)/sidecar
	e2e/s3-reads/run compare --seed 1 --reads 30000 --match 'ceph part= immutable' --sidecar $(DEBUG)/sidecar

.PHONY: test-instructions
test-instructions: build ## Check the instructions per request, with and without the mesh
	hack/install-packages openssl valgrind nghttp2-client:h2load nginx-light:nginx curl
	e2e/bench/instructions --limits $(DEBUG)/sidecar
	e2e/bench/mesh-instructions --limits $(DEBUG)/sidecar

.PHONY: test-protocols
test-protocols: build ## Test WebSocket, gRPC and ACME clients and a browser with the sidecar
	hack/install-packages openssl chromium chromium-driver:chromedriver libnss3-tools:certutil nginx-light:nginx curl tinyproxy-bin:tinyproxy redis-server iproute2:ip util-linux:unshare
	hack/install-packages openjdk-17-jdk-headless:javac libyaml-snake-java:/usr/share/java/snakeyaml.jar
	$(CARGO) test --workspace --test protocols

.PHONY: test-databases
test-databases: build ## Run PostgreSQL, MySQL, Redis and DNS clients through the sidecar against real servers
	hack/install-packages postgresql-15:/usr/lib/postgresql/15/bin/initdb mariadb-server-core:/usr/sbin/mariadbd mariadb-client-core:mariadb redis-server nats-server bind9-dnsutils:dig openssl nftables:nft iproute2:ip util-linux:unshare
	$(CARGO) test --workspace --test databases

.PHONY: test-transparency
test-transparency: build ## Run gRPC and HTTP clients and servers directly and through the sidecar, and compare what they observe
	e2e/transparency/run --seed 1 --scenarios 20 --max-failures 5 --sidecar $(DEBUG)/sidecar
	e2e/transparency/run --seed 2 --scenarios 10 --max-failures 5 --sidecar $(DEBUG)/sidecar --mesh
	e2e/transparency/run --seed 1 --matrix sample --max-failures 20 --sidecar $(DEBUG)/sidecar

.PHONY: test-failures
test-failures: build ## Run the whole failure matrix with a random seed, including two-minute outages (not in `test-all`; needs root)
	e2e/transparency/run --matrix all --sidecar $(DEBUG)/sidecar

.PHONY: test-http-caching
test-http-caching: build ## Run the RFC 9111 suite of cache-tests.fyi under a public prefix (not in `test-all`; needs Node.js and npm)
	e2e/http-caching/run $(DEBUG)/sidecar

.PHONY: test-s3-reads
test-s3-reads: ## Compare 100,000 generated reads through the cache with direct ones, with a release build (not in `test-all`)
	$(CARGO) build --release --workspace --no-default-features --bin sidecar
	e2e/s3-reads/run compare --reads 100000 --sidecar $(dir $(DEBUG))release/sidecar

.PHONY: test-s3-sdks
test-s3-sdks: build ## Run the AWS SDKs and other S3 clients directly and through the sidecar, on an imitation of AWS, MinIO and SeaweedFS (not in `test-all`)
	CGO_ENABLED=0 GOWORK=off go -C e2e/s3-reads/sdks/go vet -trimpath .
	e2e/s3-reads/sdks/run $(DEBUG)/sidecar
	e2e/s3-reads/sdks/run compare $(DEBUG)/sidecar
	e2e/s3-reads/sdks/run libraries $(DEBUG)/sidecar

.PHONY: test-brokers
test-brokers: build ## Run Kafka, MongoDB and RabbitMQ clients through the sidecar against real servers (not in `test-all`; downloads 700 MB once)
	hack/install-packages rabbitmq-server:/usr/lib/rabbitmq/bin/rabbitmq-server iproute2:ip util-linux:unshare
	$(CARGO) test --workspace --test brokers

.PHONY: test-redis
test-redis: test-images ## Compare the store with Valkey through clients and libraries, and run Django and express-session on it in a cluster (not in `test-all`; needs Node.js 20)
	hack/install-packages curl openjdk-17-jdk-headless:javac php-cli:php php-redis:/usr/share/doc/php-redis php-illuminate-cache:/usr/share/php/Illuminate/Cache php-illuminate-redis:/usr/share/php/Illuminate/Redis ruby-activesupport:/usr/share/doc/ruby-activesupport ruby-redis:/usr/share/doc/ruby-redis ruby-rack-attack:/usr/share/doc/ruby-rack-attack
	$(REDIS_PYTHON) e2e/tests/redis_clients/check.py $(DEBUG)/sidecar comparison libraries races recipes stalled_peer
	e2e/tests/redis_clients/applications/build >/dev/null
	TESTS=redis_clients e2e/run --nocapture

.PHONY: test-chart
test-chart: ## Lint and render the Helm chart
	charts/test

.PHONY: test-chart-go
test-chart-go: ## Run the chart's unit tests, and validate it with the libraries of the oldest supported Kubernetes
	hack/with-tools charts/test --go

.PHONY: test-chart-monitoring
test-chart-monitoring: build ## Test the alerts, dashboard and scrape configuration with a real Prometheus
	hack/install-packages prometheus:promtool openssl
	hack/with-tools python3 -B e2e/tests/monitoring/check.py $(DEBUG)

.PHONY: test-scenarios
test-scenarios: test-images ## Start a real cluster, run the scenarios and tear it down
	hack/install-packages curl
	TESTS=scenarios e2e/run

.PHONY: test-scenarios-short
test-scenarios-short: test-images ## Run `test-scenarios` without its slowest tests
	hack/install-packages curl
	TESTS=scenarios E2E_SKIP="$(SLOW_SCENARIOS)" e2e/run

.PHONY: test-applications
test-applications: test-images ## Run Redis, NATS, etcd, PostgreSQL, nginx and Prometheus without the mesh and in both modes (`test-all` runs only Strict)
	TESTS=scenarios e2e/run applications::

.PHONY: test-drill
test-drill: test-images ## Cause each fault of the incident drill, and check its diagnosis (`test-all` causes only a few)
	TESTS=scenarios e2e/run drill::

.PHONY: test-disruptions
test-disruptions: test-images ## Run the disruption and uninstall tests on a real cluster
	TESTS="disruptions uninstall" e2e/run

.PHONY: test-e2e
test-e2e: test-images ## Run the scenario, disruption and uninstall tests on a real cluster
	e2e/run

.PHONY: test-demo
test-demo: build ## Run the demo as an unprivileged user with KUBECONFIG and a registry on loopback (not in `test-all`; needs root)
	e2e/demo-test $(DEBUG)

.PHONY: test-dockerfile
test-dockerfile: ## Run the Dockerfile's stages with Buildah, and the demo with stand-ins for macOS, Docker and kind (not in `test-all`; needs root)
	e2e/dockerfile/test

# The cluster's namespace has no network, so the dashboard's browser is installed first.
.PHONY: test-ipv6
test-ipv6: test-images ## Run the main scenarios on an IPv6-only cluster (not in `test-all`)
	hack/install-packages chromium chromium-driver:chromedriver
	hack/tool python-clients >/dev/null
	CLUSTER_IP_FAMILY=ipv6 TESTS="ipv6_only scenarios" e2e/run --apart ipv6 $(IPV6_SCENARIOS)

.PHONY: test-multi-node
test-multi-node: test-images ## Test zones, the mesh, a drain and a disconnected node on a cluster with three nodes (not in `test-all`)
	CLUSTER_NODES=3 TESTS=multi_node e2e/run --apart multi-node

.PHONY: test-soak
test-soak: ## Inject faults into a Strict mesh with all four parts on three nodes for SOAK_MINUTES (default 60; not in `test-all`)
	e2e/cluster/images
	e2e/demo-image/build >/dev/null
	CLUSTER_NODES=3 TESTS=soak e2e/run --apart soak --nocapture

.PHONY: test-spark
test-spark: test-images ## Run Spark jobs with spark-submit and the Spark operator on a real cluster (not in `test-all`; downloads 1 GB and builds an image once)
	hack/install-packages openssl iproute2:ip mount util-linux:unshare
	e2e/spark/build >/dev/null
	TESTS=spark e2e/run

.PHONY: test-cert-manager
test-cert-manager: test-images ## Test the operator with certificates from cert-manager (not in `test-all`; builds cert-manager once)
	TESTS=cert_manager e2e/run

.PHONY: test-mesh
test-mesh: test-images ## Mesh podinfo, and measure idle sidecars and pod startup (not in `test-all`; builds podinfo once)
	e2e/podinfo/build >/dev/null
	TESTS=mesh e2e/run --nocapture

.PHONY: test-canary
test-canary: test-images ## Promote and roll back a canary with Flagger and Prometheus (not in `test-all`; builds Flagger once)
	hack/install-packages curl
	e2e/flagger/build >/dev/null
	hack/tool prometheus >/dev/null
	TESTS=canary e2e/run

.PHONY: test-conformance
test-conformance: test-images ## Run the Gateway API mesh conformance tests on a real cluster (not in `test-all`; ONLY=REGEX selects tests)
	IMAGES_BIN=$(DEBUG) e2e/conformance/run

.PHONY: test-versions
test-versions: test-images ## Test older sidecars, an upgrade and a rollback with earlier commits (not in `test-all`; builds them once)
	previous=$$(e2e/previous/build); PROPTEST_CASES=24 \
		OLDER_SIDECARS=$$previous/fe2a9d1/sidecar:$$previous/e50d4669/sidecar:$$previous/32fdf83f/sidecar:$$previous/c1ee8cce/sidecar \
		$(CARGO) test --workspace --lib sidecars_load_every_accepted_policy
	OLD_SIDECAR=$$(e2e/previous/build)/32fdf83f/sidecar $(REDIS_PYTHON) e2e/tests/redis_clients/check.py $(DEBUG)/sidecar upgrade
	OLD_SIDECAR=$$(e2e/previous/build)/c1ee8cce/sidecar $(REDIS_PYTHON) e2e/tests/redis_clients/check.py $(DEBUG)/sidecar rollout
	TESTS=versions e2e/run

.PHONY: lint
lint: ## Check formatting, lints, imports, licenses, scripts, workflows, Go and Python, Docker's build context, generated files and docs
	hack/test $(LINT)

.PHONY: lint-rust
lint-rust:
	cargo fmt --all --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	check=$$(hack/with-tools hack/tool build-context); \
		$(CARGO) clippy --quiet --workspace --all-targets --message-format=json -- -D warnings | "$$check"
	hack/check-generated
	hack/with-tools hack/check-docs

# These checks need no build, so `lint` downloads their tools and runs them while clippy compiles.
.PHONY: lint-scripts
lint-scripts:
	hack/with-tools hack/check-imports
	hack/check-licenses
	hack/check-shell
	hack/test-qualify
	e2e/bench/test-report
	hack/with-tools hack/check-go-python

.PHONY: fuzz
fuzz: ## Fuzz the parsers of untrusted input for FUZZ_SECONDS (default 60) each; the unit tests replay the corpus
	hack/fuzz

.PHONY: audit
audit: ## Check all dependencies against the advisory database (needs the network)
	"$$(hack/tool cargo-deny)" --locked check advisories

.PHONY: generate
generate: ## Regenerate the CRDs, reference docs, chart files and deploy/
	$(CARGO) build --workspace --bins --examples
	hack/generate

.PHONY: docs
docs: ## Build the manual's site in target/site, and check its links
	"$$(hack/tool python-clients hack/site/requirements.txt)" -B hack/site/build.py

.PHONY: docs-serve
docs-serve: docs ## Build the manual's site, and serve it at http://127.0.0.1:8000
	python3 -m http.server --bind 127.0.0.1 --directory target/site 8000

.PHONY: image
image: ## Build the images with docker, podman or buildah, whichever is installed
	e2e/cluster/images

.PHONY: binaries
binaries: ## Build the release binaries for PLATFORMS in target/binaries
	deploy/build-binaries

.PHONY: dist
dist: ## Package a release in target/dist: images, chart, binaries, plugin, SBOMs and checksums
	deploy/release

.PHONY: release
release: test-long ## Run the long scenarios, then `dist`
	$(MAKE) dist

.PHONY: publish
publish: ## Push the images and chart in target/dist to REGISTRY, and sign the release
	deploy/publish

.PHONY: test-publish
test-publish: ## Package, publish and sign a release with a registry on loopback, and verify it (not in `test-all`; needs root)
	deploy/test-publish

.PHONY: test-release
test-release: $(if $(BINARIES),,binaries) test-images ## Install a real release from its archive, from git, and into a cluster from files and from a registry (not in `test-all`)
	export BINARIES=$(or $(BINARIES),$(or $(CARGO_TARGET_DIR),target)/binaries); deploy/release; deploy/test-release; deploy/test-publish

.PHONY: bench
bench: ## Benchmark the sidecar and the operator, and fail on a missed limit (needs root; the cluster must be down)
	e2e/bench/run

.PHONY: bench-report
bench-report: ## Run `bench`, `bench-redis` and `bench-cluster` for docs/reference/performance.md (needs root)
	$(MAKE) --keep-going --jobs=1 bench-cluster bench bench-redis

.PHONY: bench-cluster
bench-cluster: ## Measure pod startup, route changes, and idle memory and CPU in a cluster with release images (needs root)
	IMAGES_BIN= e2e/cluster/images
	TESTS="mesh scenarios" e2e/run startup:: footprint:: rest:: route_change_propagates --nocapture

.PHONY: bench-mesh
bench-mesh: ## Benchmark two sidecars with mutual TLS, and compare with pairs of HAProxies and Envoys
	e2e/bench/run mesh

.PHONY: bench-http
bench-http: ## Run only the HTTP proxy benchmarks
	e2e/bench/run http start

.PHONY: bench-l4
bench-l4: ## Benchmark TCP listeners, and compare with HAProxy and nginx
	e2e/bench/run l4

.PHONY: bench-operator
bench-operator: ## Benchmark the operator against a real API server with thousands of pods and hundreds of policies
	e2e/bench/run webhook operator counts-operator operator-lookups

.PHONY: bench-kv
bench-kv: ## Benchmark the key-value store: compared with Valkey and Redis, and in replicated groups
	e2e/bench/run kv

.PHONY: bench-redis
bench-redis: ## Benchmark the store's Redis port: CPU next to Valkey, acknowledged writes, conditional commands, and ten minutes of expiring keys
	hack/install-packages iproute2:ss
	$(CARGO) build --release --workspace --no-default-features --bin sidecar
	$(REDIS_PYTHON) e2e/tests/redis_clients/measure.py $(dir $(DEBUG))release/sidecar cpu latency conditional hot_key full_cache churn

.PHONY: bench-cache
bench-cache: ## Benchmark the S3 cache on disk and in a bucket, next to nginx and direct access
	e2e/bench/run cache

.PHONY: bench-jobs
bench-jobs: ## Count MinIO's requests and bytes for epochs, a model, a download, and Delta and Iceberg queries, with each kind of cache
	$(CARGO) build --release --workspace --no-default-features --bin sidecar
	hack/install-packages openssl nginx-light:nginx
	"$$(hack/tool python-clients e2e/bench/requirements.txt)" e2e/bench/lib/jobs.py "$$(hack/tool minio)" nginx $(dir $(DEBUG))release/sidecar $(JOBS_ARGS)

.PHONY: bench-queries
bench-queries: build ## Count the bytes that MinIO sends for ten Parquet queries, directly and with each kind of cache
	hack/install-packages openssl
	"$$(hack/tool python-clients e2e/bench/requirements.txt)" e2e/bench/lib/queries.py "$$(hack/tool minio)" $(DEBUG)/sidecar

.PHONY: bench-spark
bench-spark: bench-queries ## Also time ten Parquet queries in a SparkApplication, directly and with each kind of cache (needs root)
	e2e/spark/bench/build >/dev/null
	e2e/cluster/images
	TESTS=spark e2e/run long:: --nocapture

.PHONY: cluster-up
cluster-up: ## Start a real cluster: the one in KUBECONFIG, a kind cluster, or a single node on this machine
	e2e/cluster/up

.PHONY: cluster-down
cluster-down: ## Tear down the cluster and stop all its processes
	e2e/cluster/down
