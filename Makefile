# Entry points for users and contributors; run `make help` for the list. The targets delegate to scripts/.
# Build output and downloads are cached outside the checkout, in $(CACHE).

CACHE        ?= $(if $(XDG_CACHE_HOME),$(XDG_CACHE_HOME),$(HOME)/.cache)/domicile
override CACHE := $(abspath $(CACHE))
export CACHE
VERSION      := $(shell sed -n '/workspace.package/,/^version/s/^version = "\(.*\)"/\1/p' Cargo.toml)
export VERSION
IMAGE        ?= domicile:$(VERSION)
export IMAGE
# testbed (default): a multi-region cluster on this machine. current: the current context of your kubeconfig.
CLUSTER      ?= testbed
export CLUSTER

.DEFAULT_GOAL := help
.PHONY: help setup demo down test soak soak-parts image plugin release generate docs screenshots fmt lint bench-backup bench-clients bench-clusters \
        bench-connectors bench-create bench-commit bench-desk bench-drill bench-failover bench-failover-patroni bench-idle \
        bench-lifecycle bench-operator bench-residency bench-rights bench-scaling bench-tables break status

help: ## Show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-23s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## Install missing build and test dependencies (Debian; needs root)
	@scripts/setup

demo: ## Run the demo on a local cluster: residency, privacy requests and failover (CLUSTERS=3: lose one of three clusters)
	@scripts/setup demo
	@scripts/demo

down: ## Remove the local clusters that the demo and the tests created
	@scripts/down

test: ## Run the linters and all test suites, including the end-to-end tests on a multi-region cluster
	@scripts/setup $(SUITES)
	@scripts/test

soak: setup ## Run the long tests that `make test` skips (PART=name: one part; PART=text: the tests whose names contain the text)
	@scripts/soak

soak-parts: ## List the parts of `make soak`
	@scripts/soak --list

image: ## Build the container image as target/domicile-image.tar (IMAGE=name:tag, ARCH=amd64|arm64, ENGINE=docker|podman)
	@scripts/image

plugin: ## Build the kubectl plugin as target/kubectl-domicile
	@scripts/plugin

release: ## Write the image, chart, install.yaml, plugin archives, SBOM and checksums to target/release-VERSION (IMAGE=…, OUT=…, ARCHES=…)
	@scripts/release

generate: ## Regenerate the CRDs in crds/, their copies for the chart, and the API reference in docs/api
	@scripts/setup rust
	@scripts/generate

docs: ## Build the manual as a website in target/manual
	@scripts/setup manual
	@PATH="$$PATH:$$HOME/.cargo/bin" mdbook build docs

screenshots: setup ## Regenerate the screenshots in the manual
	@scripts/screenshots

fmt: ## Format the Rust sources
	@bash -c 'source scripts/rust.sh && use_pinned_rust; cargo fmt --all'

lint: ## Check formatting, Clippy, ShellCheck and actionlint findings (warnings are errors) and dependency licenses
	@scripts/setup lint
	@SUITES=lint scripts/test

bench-backup: setup ## Measure backup overhead and restore time against pgBackRest and pg_basebackup (RUNS=n, CASES=…)
	@scripts/bench backup

bench-clients: setup ## Measure how switchovers, crashes and a frozen primary affect clients of the connection pooler (RUNS=n)
	@scripts/bench clients

bench-clusters: setup ## Measure the loss of one of three clusters (RUNS=n, CASES=…, REQUESTS=n, RESTORES=n, LATENCY=ms, QUIET=s)
	@scripts/bench clusters

bench-connectors: setup ## Measure erasure and verification speed against each target system's own tool (RUNS=n, CASES=…)
	@scripts/bench connectors

bench-create: setup ## Measure the time from apply to Ready for 1 and 10 stores (RUNS=n)
	@scripts/bench create

bench-desk: setup ## Measure web console page latency and availability during a failover (RUNS=n, CASES=…, REQUESTS=n, KILLS=n)
	@scripts/bench desk

bench-drill: setup ## Check that failover drills agree with the benchmarks and clean up (RUNS=n, CASES=…, REQUESTS=n, SEED=n, FRESH=1)
	@scripts/bench drill

bench-failover: setup ## Measure failover downtime and data loss; resumes an interrupted run (RUNS=n, CASES=…, LATENCY="0 40", FRESH=1, BASELINE=commit)
	@scripts/bench failover

bench-idle: setup ## Measure the resource usage of an idle instance manager (RUNS=n)
	@scripts/bench idle

bench-lifecycle: setup ## Measure imports, and backups and erasures of large databases (RUNS=n, CASES=…)
	@scripts/bench lifecycle

bench-operator: setup ## Measure the operator's memory, CPU and reaction time with many stores (STORES=n)
	@scripts/bench operator

bench-residency: setup ## Measure the time to detect and stop residency violations; resumes an interrupted run (RUNS=n, CASES=…, FAILOVERS=n, FRESH=1)
	@scripts/bench residency

bench-rights: setup ## Measure privacy request throughput, latency and memory use against pgbench (RUNS=n, BATCH=n, CASES=…, BASELINE=commit, ROUNDS=n)
	@scripts/bench rights

bench-scaling: setup ## Compare worker autoscaling with KEDA in simulation (TRACES=n), then measure it on the test bed (RUNS=n, 0 to skip; BURST=n)
	@scripts/bench scaling

bench-tables: ## Write the results in target/figures into the tables of the manual and the README
	@e2e/benchmarks/tables.py

break: ## Partition the demo store's primary from the network, then watch the failover and recovery
	@scripts/break

bench-commit: setup ## Compare a store's commit rate with manually configured PostgreSQL (RUNS=n pairs)
	@scripts/bench commit

bench-failover-patroni: setup ## Compare failover with Patroni; installs Patroni and etcd and stops the test bed (RUNS=n, CASES=…, CLOCKS=quick)
	@scripts/bench-failover-patroni
