# Development tasks. `make` lists the common ones, and `make help-all` lists all. The suites are in e2e/suites/README.md.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
# Always select the whole workspace: a different package selection changes the features and recompiles dependencies.
CARGO := cargo --locked
export CARGO_TERM_PROGRESS_WHEN ?= never

# Go programs such as Helm, kubectl and the API server use less CPU time if they collect garbage less often.
test-%: export GOGC ?= 300
lint-%: export GOGC ?= 300
demo test: export GOGC ?= 300
# rustc's allocator is faster with huge pages. Tests must not inherit this, because Redis reads it too.
build lint-rust: export MALLOC_CONF ?= thp:always,metadata_thp:always

# $(call describe,HEADING,PATTERN) prints the targets that match the pattern, with their descriptions.
describe = @awk -F ':.*\#\# ' 'BEGIN {print "$(1)"} /^($(2)):.*\#\# / {printf "  %-22s %s\n", $$1, $$2} END {print ""}' Makefile

.PHONY: help
help:
	$(call describe,Try it,try|demo|cluster-up|cluster-down)
	$(call describe,Build,build|generate|image|docs|docs-serve)
	$(call describe,Test,test|test-%|lint)
	$(call describe,More,help-all)

.PHONY: help-all
help-all: ## List all targets, including single test suites, benchmarks and releases
	$(call describe,Targets,[a-z0-9%-]+)
	@echo Suites; hack/suites describe; echo
	@echo Benchmarks; e2e/bench/group --help

.PHONY: try
try: ## Build the sidecar, run it in front of three backends and kill one under load (no root, no cluster)
	@e2e/try

.PHONY: demo
demo: ## Start a cluster, install the operator, and show all four parts and the mesh
	@e2e/demo

.PHONY: cluster-up
cluster-up: ## Start a real cluster: the one in KUBECONFIG, a kind cluster, or a single node on this machine
	e2e/cluster/up

.PHONY: cluster-down
cluster-down: ## Tear down the cluster and stop all its processes
	e2e/cluster/down

.PHONY: build
build: ## Build debug binaries
	$(CARGO) build --workspace --bins

.PHONY: generate
generate: ## Regenerate the CRDs, reference docs, chart files and deploy/
	$(CARGO) build --workspace --bins --examples
	hack/generate

.PHONY: image
image: ## Build the images with docker, podman or buildah, whichever is installed
	e2e/cluster/images

.PHONY: docs
docs: ## Build the manual's site in target/site, and check its links
	"$$(hack/tool python-clients hack/site/requirements.txt)" -B hack/site/build.py

.PHONY: docs-serve
docs-serve: docs ## Build the manual's site, and serve it at http://127.0.0.1:8000
	python3 -m http.server --bind 127.0.0.1 --directory target/site 8000

.PHONY: test
test: ## Run the unit, socket, process, chart and API server tests (no root, no cluster)
	@hack/suites run $@

test-%: ## Run a suite such as test-spark, or a tier such as test-unit or test-all; e2e/suites/README.md lists them
	@hack/suites run $@

# The suites whose names do not start with `test-`.
.PHONY: audit check-plugin fuzz
audit check-plugin fuzz:
	@hack/suites run $@

.PHONY: qualify
qualify: ## Run every suite that .ci/run leaves out, or those in QUALIFY, unless it has passed on this commit (needs root; takes hours)
	@hack/qualify $(QUALIFY)

.PHONY: lint
lint: ## Check formatting, lints, imports, licenses, scripts, workflows, Go and Python, Docker's build context, generated files and docs
	hack/test lint-rust+lint-scripts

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
	hack/check-portable
	e2e/cluster/laptop/test
	hack/suites check
	hack/test-qualify
	e2e/bench/test-report
	hack/with-tools hack/check-go-python

.PHONY: bench
bench: ## Benchmark the sidecar and the operator, and fail on a missed limit (needs root; the cluster must be down)
	e2e/bench/run

bench-%: ## Run one group of benchmarks
	@e2e/bench/group $*

.PHONY: bench-report
bench-report: ## Run `bench`, `bench-redis`, `bench-replicas` and `bench-cluster` for docs/reference/performance.md (needs root)
	$(MAKE) --keep-going --jobs=1 bench-cluster bench bench-redis bench-replicas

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
