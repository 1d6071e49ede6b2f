# Two commands on a fresh machine with Rust:
#   make demo   starts a Region of three nodes and shows the main features with a real file
#   make test   runs all tests
# Both install missing packages, and compile RocksDB once per machine (deploy/rocksdb.sh).

SHELL := /bin/sh
.DEFAULT_GOAL := help
.PHONY: help setup setup-tests demo demo-regions demo-s3 build test test-rust test-loom test-sim test-binaries test-clients parity check fmt clippy docs deny advisories bench bench-quick bench-s3 chaos fuzz sim clean

# Every cargo call below uses the RocksDB that deploy/rocksdb.sh compiled.
ROCKS = ROCKSDB_STATIC=1 ROCKSDB_LIB_DIR="$$(deploy/rocksdb.sh)"
ifeq ($(KEYWARD_ROCKSDB),build)
ROCKS =
endif
CARGO = $(ROCKS) cargo
VENV ?= target/venv
BOTO3_VENV ?= target/venv-boto3

help: ## List the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' Makefile | expand -t 20

setup:
	@deploy/setup.sh build

setup-tests:
	@deploy/setup.sh test

# The demos use a build without optimisation, which takes a quarter of the time of the tests' build.
demo: setup ## Start a Region of three nodes, and show the main features
	$(CARGO) build --locked --workspace --bin keyward --profile demo
	target/demo/keyward dev demo

demo-regions: setup ## Start three Regions, lose one, and bring it back
	$(CARGO) build --locked --workspace --bin keyward --profile demo
	target/demo/keyward dev demo-regions

demo-s3: setup $(BOTO3_VENV)/ready ## Encrypt objects in S3, and show who can read them and how often S3 calls KMS
	$(CARGO) build --locked --workspace --bin keyward --bin keyward-s3 --profile demo
	$(BOTO3_VENV)/bin/python -B examples/s3_demo.py target/demo/keyward

$(BOTO3_VENV)/ready: tests/clients/requirements.txt | setup
	@deploy/setup.sh s3
	python3 -m venv $(BOTO3_VENV)
	$(BOTO3_VENV)/bin/pip install --quiet $$(grep '^boto' $<)
	touch $@

build: setup ## Build the binaries for use: target/release/keyward and keyward-s3
	$(CARGO) build --release --locked -p keyward -p keyward-s3

test: test-rust test-loom test-sim test-clients ## Run all tests

test-rust: setup-tests
	$(CARGO) test --locked --workspace

test-loom: setup ## Check every interleaving of the lock-free data structures
	@# The whole workspace, so that cargo reuses the build of test-rust.
	$(CARGO) test --locked --workspace --test loom

test-sim: setup ## Run the simulator, and check that it finds each known bug
	@# The whole workspace, so that dependencies keep their features and are not compiled again.
	$(CARGO) test --locked --workspace --features keyward-sim/sabotage --bin keyward-sim
	$(CARGO) test --locked --workspace --features keyward-sim/sabotage --bin keyward-sim -- --ignored

$(VENV)/ready: tests/clients/requirements.txt tests/esdk/requirements.txt | setup-tests
	python3 -m venv $(VENV)
	$(VENV)/bin/pip install --quiet -r tests/clients/requirements.txt
	touch $@

NODE_MODULES = tests/clients/javascript/node_modules
PYTHON = PYTHONDONTWRITEBYTECODE=1 $(VENV)/bin/python

$(NODE_MODULES)/ready: tests/clients/javascript/package-lock.json | setup-tests
	cd tests/clients/javascript && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
	touch $@

test-binaries: setup-tests
	@# The whole workspace, so that cargo reuses the build of test-rust.
	$(CARGO) test --locked --workspace --no-run --quiet
	@# With a test among the targets, the dependencies keep the features of the build above.
	$(CARGO) build --locked --workspace --profile test --quiet --bin keyward-s3 --test layers

test-clients: test-binaries $(VENV)/ready $(NODE_MODULES)/ready ## Test unmodified clients, and check docs/parity.md
	cargo build --locked --quiet --manifest-path tests/clients/rust/Cargo.toml --target-dir target/clients/rust
	$(PYTHON) tests/esdk/local.py --rust target/debug/examples/esdk_local
	$(PYTHON) -m pytest tests/clients

parity: test-binaries $(VENV)/ready ## Run the conformance suite, and rewrite docs/parity.md
	$(PYTHON) -m pytest tests/clients/parity --write-parity

check: fmt clippy docs deny ## Check formatting, lints, docs and licenses

fmt:
	cargo fmt --all -- --check

clippy: setup
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings

docs: setup
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps

# cargo-deny is a program of its own: installed once per machine.
deny:
	@cargo deny --version 2>/dev/null | grep -q . || cargo install --quiet --debug --locked cargo-deny
	cargo deny --locked check licenses bans sources

advisories: ## Check the dependencies for known vulnerabilities (needs the network)
	@cargo deny --version 2>/dev/null | grep -q . || cargo install --quiet --debug --locked cargo-deny
	cargo deny --locked check advisories

bench: setup-tests bench-s3 ## Measure all figures in the docs, including those of OpenBao; takes about an hour
	cargo test --release --locked -p keyward-policy -- --ignored --nocapture
	cargo run --release --locked -p keyward-audit --example record_cost
	$(CARGO) bench --locked -p keyward --bench region -- --keys 1000000

bench-quick: setup ## Compare the cost of calls with an echo server, in under two minutes; fails if a limit is exceeded
	$(CARGO) bench --locked -p keyward --bench region -- --only quick

bench-s3: build $(BOTO3_VENV)/ready ## Measure what SSE-KMS costs and what Bucket Keys save; fails if a target is missed
	$(BOTO3_VENV)/bin/python -B benches/s3.py target/release/keyward

chaos: setup-tests ## Ten minutes of random faults on three machines made of network namespaces
	KEYWARD_CHAOS_SECONDS=600 $(CARGO) test --locked -p keyward --test region random_faults -- --nocapture

fuzz: setup ## Test every parser of untrusted input with mutated samples until stopped; `make test` does so for a minute
	while KEYWARD_FUZZ_SECONDS=60 $(CARGO) test --locked --workspace --quiet fuzz_; do :; done

sim: setup ## Simulate seeds until stopped
	$(CARGO) run --release --locked -p keyward-sim -- --seeds 0..1000000 --jobs 2

clean:
	cargo clean
