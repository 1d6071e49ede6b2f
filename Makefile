# Two commands on a fresh machine with Rust:
#   make demo   starts a Region of three nodes and shows the main features with a real file
#   make test   runs the tests of every crate, and each main journey on real processes
# Both install missing packages, and compile RocksDB once per machine (deploy/rocksdb.sh).

SHELL := /bin/sh
.DEFAULT_GOAL := help
.PHONY: help setup setup-release setup-profile setup-tests setup-long setup-node release-binaries
.PHONY: demo demo-regions demo-chaos demo-s3 build package test-residue test-package
.PHONY: test test-long test-timing long-binaries reference book
.PHONY: test-binaries test-surface surface test-rust test-crates test-region costs test-loom test-sim
.PHONY: test-clients test-operations test-parity test-other-clients test-stored-data test-integrations parity
.PHONY: check fmt clippy docs scripts deny advisories bench-names bench bench-quick bench-s3 bench-pods bench-console bench-restore bench-follow bench-strain bench-fit bench-trail bench-stored bench-lost bench-beside bench-restart bench-unlock bench-kmip bench-tang bench-review screenshot chaos fuzz sim clean

VENV ?= target/venv
BOTO3_VENV ?= target/venv-boto3
LINT_VENV ?= target/venv-lint
NODE_MODULES = tests/clients/javascript/node_modules
PYTHON = PYTHONDONTWRITEBYTECODE=1 $(VENV)/bin/python
TIER = PYTHONPATH=tests $(PYTHON) -m tiers.run
# Builds name the whole workspace, so that libraries have the same features as in tests and benchmarks.
BUILD = cargo build --locked --workspace
# The tests of `make test-long` use a partly optimised build, in target/long.
LONG_TEST = cargo test --locked --profile long
LONG_PYTEST = $(PYTHON) -m pytest -n4 --keyward=target/long/keyward
OPERATIONS = $(wildcard $(patsubst %,tests/clients/test_%.py,addresses backup* bootstrap deploy_* dev first_moments readiness watch))
export AWS_EC2_METADATA_DISABLED = true
# Link-time and profile-guided optimisation (docs/decisions/0035-link-time-optimisation.md).
# `LTO=fat` or `LTO=false`, and `PGO=true` or `PGO=false`, override these defaults.
IS_SHIPPED = $(filter package test-package bench bench-quick,$(MAKECMDGOALS))
LTO = $(if $(IS_SHIPPED),fat,false)
export CARGO_PROFILE_RELEASE_LTO ?= $(LTO)
export PGO ?= $(if $(IS_SHIPPED),true,false)
ifeq ($(filter true false,$(PGO)),)
$(error PGO is '$(PGO)': use PGO=true or PGO=false)
endif
ifeq ($(filter fat false thin true off,$(LTO)),)
$(error LTO is '$(LTO)': use LTO=fat or LTO=false)
endif
WITH_PROFILE = $(filter true,$(PGO))
RELEASE = $(if $(WITH_PROFILE),target/pgo/bin,target/release)

help:
	@for group in Try Build Test Check Generate Measure; do \
		echo "$$group"; \
		sed -n "s/^\([a-z0-9-]*\):.*## $$group: /  make \1\t/p" Makefile | expand -t 26; \
	done
	@echo "Packages and benchmarks are fully optimised. PGO=false and LTO=false make their build shorter."
	@echo "The Makefile has further targets, for parts of the tests and for single benchmarks."

setup: ## Build: Install what a build needs; afterwards plain cargo works
	@deploy/setup.sh build
	@deploy/link-rocksdb.sh quick

setup-release:
	@deploy/setup.sh build
	@deploy/link-rocksdb.sh

setup-profile:
	@deploy/setup.sh build
	@deploy/package/optimise.sh setup

setup-node:
	@deploy/setup.sh node

setup-tests: setup
	@deploy/setup.sh test

setup-long: setup-tests
	@deploy/setup.sh long

demo: setup ## Try: Start a Region of three nodes, and show the main features
	$(BUILD) --bin keyward
	target/debug/keyward dev demo

demo-regions: setup ## Try: Start three Regions, lose one, and bring it back
	$(BUILD) --bin keyward
	target/debug/keyward dev demo-regions

DRILL_APP = target/debug/keyward drill app --seed examples/chaos/seed.toml --probe http://127.0.0.1:7499/
demo-chaos: setup $(BOTO3_VENV)/ready ## Try: Show how a careless and a careful application behave when their key service fails
	$(BUILD) --bin keyward
	$(DRILL_APP) --report target/careless -- $(BOTO3_VENV)/bin/python -B examples/chaos/careless.py 7499 || test -f target/careless/report.html
	$(DRILL_APP) --report target/careful -- $(BOTO3_VENV)/bin/python -B examples/chaos/careful.py 7499

demo-s3: setup $(BOTO3_VENV)/ready ## Try: Encrypt objects in S3, and show who can read them and how often S3 calls KMS
	$(BUILD) --bin keyward --bin keyward-s3
	$(BOTO3_VENV)/bin/python -B examples/s3_demo.py target/debug/keyward

$(BOTO3_VENV)/ready: tests/clients/requirements.txt | setup
	@deploy/setup.sh s3
	python3 -m venv $(BOTO3_VENV)
	$(BOTO3_VENV)/bin/pip install --quiet $$(grep '^boto' $<)
	touch $@

build: $(if $(WITH_PROFILE),setup-profile) setup-release ## Build: Build the binaries for use: target/release/keyward and keyward-s3
ifeq ($(WITH_PROFILE),)
	$(BUILD) --release --bin keyward --bin keyward-s3
else
	deploy/package/optimise.sh build
endif

# `BINARIES=DIR` packages or tests other binaries, and builds none.
BINARIES ?= $(RELEASE)
BINARIES_BUILT = $(if $(filter file,$(origin BINARIES)),build)

package: $(BINARIES_BUILT) ## Build: Build the Debian package and the image, in target/package
	@deploy/setup.sh package
	rm -rf target/package
	deploy/package/deb.sh $(BINARIES) target/package
	deploy/package/image.py $(BINARIES) target/package

# What stays on the stack depends on the optimisation.
test-residue: setup-release $(if $(WITH_PROFILE),build)
	$(if $(WITH_PROFILE),deploy/package/optimise.sh test,cargo test --release --locked) \
		-p keyward-hsm -p keyward-crypto --test residue --test algorithms

test-package: $(BINARIES_BUILT) $(if $(BINARIES_BUILT),test-residue) setup-long $(VENV)/long-ready target/programs/ready ## Test: Test the package under systemd, and the image under runc; needs root
	@deploy/setup.sh containers
	$(PYTHON) -m pytest tests/clients/test_deploy_package.py tests/clients/test_deploy_image.py -m integration \
		--keyward=$(BINARIES)/keyward

# The tiers of tests (CONTRIBUTING.md). tests/tiers/selection.py says which test is in which.
test: test-binaries $(VENV)/ready ## Test: Test every crate, the formats, the surface, parity, and each main journey
	@$(TIER) quick

test-long: $(NODE_MODULES)/ready long-binaries release-binaries $(VENV)/long-ready ## Test: Run all other functional tests: sweeps, faults, drills, clients, the browser
	@$(TIER) long

test-timing: build setup-long $(VENV)/ready ## Test: Check rates and latencies with an optimised build; needs a quiet machine
	@$(TIER) timing

test-binaries: setup-tests
	$(BUILD) --bin keyward --bin keyward-s3

long-binaries: setup-long
	$(BUILD) --profile long --bin keyward --bin keyward-s3 --example esdk_local

# The binaries from which the long tier upgrades a Region. The first call needs the git history.
release-binaries: setup
	@tests/upgrade/build-release.sh f130d28e

# Parts of the tiers.
test-rust: test-crates test-region

# Test each crate by itself.
test-crates: setup-tests
	cargo test --locked --workspace --no-fail-fast --exclude keyward --exclude keyward-sim -- --skip timing::

# Test Regions of real processes, with real faults.
test-region: setup-long
	$(LONG_TEST) -p keyward --no-fail-fast -- --test-threads 4 --skip timing::

costs: setup-long ## Generate: Count the instructions and allocations of each kind of call, and rewrite tests/costs/expected.tsv
	KEYWARD_NEW_COSTS=1 $(LONG_TEST) -p keyward --test costs -- --nocapture

test-loom: setup
	cargo test --locked --workspace --test loom

# Run the simulator, and check that it finds each known bug.
test-sim: setup
	$(LONG_TEST) -p keyward-sim
	$(LONG_TEST) -p keyward-sim -- --ignored

$(VENV)/ready: tests/clients/requirements.txt tests/esdk/requirements.txt | setup-tests
	python3 -m venv $(VENV)
	$(VENV)/bin/pip install --quiet -r tests/clients/requirements.txt
	touch $@

$(VENV)/long-ready: tests/clients/browser.txt $(VENV)/ready
	$(VENV)/bin/pip install --quiet -r $<
	touch $@

$(NODE_MODULES)/ready: tests/clients/javascript/package-lock.json | setup-node
	cd tests/clients/javascript && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
	touch $@

# Test unmodified clients, and check docs/reference/parity.md.
test-clients: test-parity test-other-clients

test-parity: test-binaries $(VENV)/ready
	$(PYTHON) -m pytest tests/clients/parity

test-other-clients: long-binaries $(VENV)/long-ready $(NODE_MODULES)/ready
	$(LONG_PYTEST) tests/clients --ignore tests/clients/parity $(addprefix --ignore ,$(OPERATIONS))

# Test bootstrap, load balancers, alerts and backups.
test-operations: long-binaries $(VENV)/long-ready
	$(LONG_PYTEST) $(OPERATIONS)

# Open the data that earlier versions have written.
test-stored-data: long-binaries release-binaries $(VENV)/ready
	$(LONG_PYTEST) tests/upgrade

# Check that no command, field, RPC, setting or metric has gone or changed.
test-surface: test-binaries $(VENV)/ready
	$(PYTHON) -m pytest tests/surface

surface: test-binaries $(VENV)/ready ## Generate: Append new commands, fields, RPCs, settings and metrics to tests/surface
	$(PYTHON) -m pytest tests/surface --append

$(VENV)/integrations-ready: tests/clients/integrations.txt $(VENV)/long-ready
	$(VENV)/bin/pip install --quiet -r $<
	touch $@

# Without micromamba, the tests look for these programs in PATH.
target/programs/ready: tests/clients/programs.txt
	if command -v micromamba >/dev/null; then micromamba create --quiet --yes --prefix $(abspath $(@D)) --channel conda-forge --file $< && touch $@; fi

test-integrations: long-binaries $(VENV)/integrations-ready target/programs/ready ## Test: Test with third parties' programs, AWS's SDK for Rust, and earlier releases
	cargo build --locked --manifest-path tests/clients/rust/Cargo.toml --target-dir target/clients/rust
	@deploy/setup.sh containers
	@deploy/setup.sh storage target/storage
	$(PYTHON) -m pytest tests -m integration --keyward=target/long/keyward

parity: test-binaries $(VENV)/ready ## Generate: Run the conformance suite, and rewrite docs/reference/parity.md
	$(PYTHON) -m pytest tests/clients/parity --write-parity

reference: test-binaries $(VENV)/ready ## Generate: Rewrite the pages of docs/reference that are generated from the code
	$(PYTHON) -m pytest tests/manual --write-reference

book: ## Build: Build the manual with mdBook, in target/book
	deploy/book.sh

check: fmt scripts clippy docs deny ## Check: Check formatting, lints, docs and licenses

fmt:
	cargo fmt --all -- --check

$(LINT_VENV)/ready: .ci/requirements.txt
	@deploy/setup.sh lint
	python3 -m venv $(LINT_VENV)
	$(LINT_VENV)/bin/pip install --quiet -r $<
	touch $@

scripts: $(LINT_VENV)/ready
	PATH="$(abspath $(LINT_VENV))/bin:$$PATH" .ci/lint-scripts

clippy: setup
	cargo clippy --locked --workspace --all-targets -- -D warnings

docs: setup
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps

deny:
	deploy/tool.sh cargo-deny --locked check licenses bans sources

advisories: ## Check: Check the dependencies for known vulnerabilities (needs the network)
	deploy/tool.sh cargo-deny --locked check advisories

# Rejects a mistyped name before the build.
bench-names:
	@python3 -B benches/figures.py --dry-run $(ONLY)

bench: bench-names build setup-long ## Measure: Run the benchmarks, and rewrite docs/reference/figures.md; takes an hour after the build. ONLY=keys runs one
	BENCH_BINARY=$(abspath $(RELEASE))/keyward python3 -B benches/figures.py $(ONLY)

bench-quick: build ## Measure: Compare the cost of calls with an echo server, in two minutes after the build; fails on a regression
	BENCH_BINARY=$(abspath $(RELEASE))/keyward python3 -B benches/figures.py --check quick

# Measure what SSE-KMS costs and what Bucket Keys save; fails if a target is missed.
bench-s3: build $(BOTO3_VENV)/ready
	$(BOTO3_VENV)/bin/python -B benches/s3.py $(RELEASE)/keyward

# Measure what 10,000 web identity sessions in a minute cost the leader; fails if one is refused.
bench-pods: build $(VENV)/ready
	$(PYTHON) benches/pods.py $(RELEASE)/keyward

# Measure the web console with 100,000 keys; fails above 1 s for a page, or 100 MB.
bench-console: build $(VENV)/long-ready
	$(PYTHON) benches/console.py $(RELEASE)/keyward

# Measure restores of 100,000 keys against fewer keys and 0.19.0, and --s3-versions; fails if a target is missed.
bench-restore: build $(VENV)/long-ready target/programs/ready
	$(PYTHON) benches/restore.py $(RELEASE)/keyward --baseline $$(tests/upgrade/build-release.sh 76fa964 release)/keyward

# Measure what the backup rule costs, with up to 100,000 keys; fails if a target is missed.
bench-follow: build $(VENV)/long-ready
	$(PYTHON) benches/follow.py $(RELEASE)/keyward

# Measure replication over a distant link, and overload; fails if a target is missed.
bench-strain: build $(VENV)/long-ready
	$(PYTHON) benches/strain.py $(RELEASE)/keyward

# Measure `quota fit`, and compare it with replays; fails if a target is missed.
bench-fit: build $(VENV)/long-ready
	$(PYTHON) benches/fit.py $(RELEASE)/keyward

# Measure the disk and the searches of a compressed audit trail; fails if a target is missed.
bench-trail: build $(VENV)/long-ready
	$(PYTHON) benches/trail.py $(RELEASE)/keyward

# Measure what following the audit trail costs, and a search of 10 million stored records; fails if a limit is missed.
bench-stored: build $(VENV)/long-ready
	$(PYTHON) benches/stored.py $(RELEASE)/keyward

# Destroy nodes under load, and measure which audit records go with them; fails if a limit is missed.
bench-lost: build $(VENV)/long-ready target/programs/ready
	$(PYTHON) benches/lost.py $(RELEASE)/keyward

# Compare the cost of calls with a build of 0.9.0.
bench-beside: build $(VENV)/long-ready
	$(PYTHON) benches/beside.py $$(tests/upgrade/build-release.sh b3a7e88 release)/keyward $(RELEASE)/keyward

# Compare the restart of a node with a million keys with that of 0.19.0; fails if the target is missed.
bench-restart: build $(VENV)/long-ready
	$(PYTHON) benches/restart.py $$(tests/upgrade/build-release.sh 76fa964 release)/keyward $(RELEASE)/keyward

# Compare roots that the nodes unlock with roots in files; fails if a limit is missed.
bench-unlock: build $(VENV)/long-ready
	$(PYTHON) benches/unlock.py $(RELEASE)/keyward

# Compare KMIP with PyKMIP's server, and measure 100,000 objects; fails if a limit is missed.
bench-kmip: build $(VENV)/long-ready
	$(PYTHON) benches/kmip_reads.py $(RELEASE)/keyward

# Measure 1,000 machines that ask the Tang server at once; fails if one is not answered within 30 s.
bench-tang: build $(VENV)/long-ready
	$(PYTHON) benches/boot.py $(RELEASE)/keyward

# Measure the access review of 10,000 keys and 1,000 principals; fails if it takes over a minute.
bench-review: build $(VENV)/long-ready
	$(PYTHON) benches/review.py $(RELEASE)/keyward

# Rewrite docs/govern/console.png from sample data.
screenshot: test-binaries setup-long $(VENV)/long-ready
	$(PYTHON) tests/clients/console_sample.py target/debug/keyward

chaos: setup-long ## Test: Ten minutes of random faults on three machines made of network namespaces
	KEYWARD_CHAOS_SEED=$${KEYWARD_CHAOS_SEED:-$$(date +%s)} KEYWARD_CHAOS_SECONDS=600 $(LONG_TEST) -p keyward --test region chaos::timing:: -- --nocapture

fuzz: setup ## Test: Fuzz each parser in turn until stopped, guided by coverage. ONLY=name runs one, and SECONDS=n one pass
	python3 -B tests/fuzz/run.py $(if $(ONLY),--only $(ONLY)) $(if $(SECONDS),--seconds $(SECONDS))

sim: setup-release ## Test: Simulate seeds until stopped
	cargo run --release --locked -p keyward-sim -- --seeds 0..1000000 --jobs 2

clean:
	cargo clean
