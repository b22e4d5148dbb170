# The only task runner of the repository: `make help` lists the targets.
#
# Every target installs its requirements below `.venv` and `target`. A target that needs real
# servers gets its own through `testkit run`, which ends them however the target ends.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.NOTPARALLEL:
.DELETE_ON_ERROR:
MAKEFLAGS += --no-print-directory

# The targets that install a binding build this profile. Tests have their own builds: see `dev-%`.
PROFILE := release
export CARGO_TARGET_DIR := $(CURDIR)/target
export PATH := $(CURDIR)/target/tools/bin:$(PATH)
# Maven only runs for seconds, so a quick start matters more than speed.
export MAVEN_OPTS ?= -XX:TieredStopAtLevel=1 -XX:+UseSerialGC
# The Python files that are imported here are test tools. Their caches would litter the tree.
export PYTHONDONTWRITEBYTECODE := 1
# All runs of mypy share what they know about libraries.
export MYPY_CACHE_DIR := $(CURDIR)/target/mypy

LOCKED := $(if $(CI),--locked)
CARGO_FLAGS := --profile $(PROFILE) $(LOCKED)
VENV := $(CURDIR)/.venv/bin
# Much faster than pip, for packages with as many files as these.
PIP := $(VENV)/uv pip install --quiet --system-certs --compile-bytecode --python $(VENV)/python
# The build command for the packages that users install, and its output folder.
# `make dist` sets others.
BUILD := cargo build
BUILD_OUT := $(CARGO_TARGET_DIR)/$(PROFILE:dev=debug)
# The folder in which `make c` and `make cli` install.
PREFIX := target/install
DEV_OUT := $(CARGO_TARGET_DIR)/debug
DEV_PREFIX := target/test-install
MVN_GOAL := install
LOGS := $(CURDIR)/target/test-logs
# Tests mostly wait for servers or for time to pass, so several can run at once.
AT_ONCE := 3
export RUST_TEST_THREADS := $(AT_ONCE)

# `make test-python K='g7_ and redis'` only runs the tests that K selects, in the syntax of the
# language's test runner. All runners accept a plain word as a part of the name.
ifdef K
PYTEST_K := -k '$(K)'
NODE_K := --test-name-pattern='$(K)'
CARGO_K := '$(K)'
C_K := -R '$(K)'
# Maven selects classes and methods. The conformance cases are neither, so they read the property
# `cases`.
MVN_K := -Dtest="*$(K)*,\#*$(K)*,ConformanceTest\#cases" -Dcases="$(K)" -Dsurefire.failIfNoSpecifiedTests=false
endif
PYTEST := $(VENV)/python -m pytest $(PYTEST_K)

# `make test` runs the quick tier, which tests/README.md describes. A single step runs all its tests,
# unless you add TIER=quick. $(call tier,A,B) is A in the quick tier, and B otherwise.
TIER := all
export FENCELOCK_TEST_TIER = $(TIER)
comma := ,
tier = $(if $(filter quick,$(TIER)),$(1),$(2))
TESTKIT := $(DEV_OUT)/testkit
WITH_SERVERS := $(TESTKIT) run $(call tier,redis$(comma)postgresql,all)
RUST_SLOW := $(call tier,$(addprefix --skip ,_slow g9_ signals:: terminal::))

# The crates that `make test-core` tests. Each binding has its own step, with the tools of its
# language.
RUST_TESTED := $(call tier,-p fencelock -p fencelock-shared -p fencelock-metrics -p fencelock-testkit,--workspace \
	$(addprefix --exclude fencelock-,python node java c c-header cli uniffi uniffi-bindgen))

# No target with a plain name makes a file of that name.
.PHONY: $(shell sed -n 's/^\([a-z][a-z-]*\):.*/\1/p' Makefile)

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-17s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# Installs the tools that a target needs and this machine lacks. `tests/scripts/tools.sh` has the list.
tools-%:
	@tests/scripts/tools.sh $*

# Each backend with a server is a cargo feature. The URLs of the backend begin with the feature's
# name.
demo: export FENCELOCK_URL := $(or $(URL),$(FENCELOCK_URL))
demo: tools-rust ## three flash sales: no lock, a plain lock, a transaction. make demo URL=redis://127.0.0.1/
	cargo run $(LOCKED) -p fencelock-examples --bin flash_sale --no-default-features \
		$(foreach feature,redis mongodb zookeeper,$(if $(filter $(feature)%,$(FENCELOCK_URL)),--features fencelock/$(feature)))

test: ## the quick tier, with real servers; the last line is the total
	@tests/scripts/tools.sh rust python redis mongodb postgresql
	@rm -rf $(LOGS) && mkdir -p $(LOGS)
	@for language in node java c; do tests/scripts/tools.sh $$language || echo $$language; done >$(LOGS)/skipped
	@$(MAKE) steps TIER=quick WITHOUT="$$(xargs <$(LOGS)/skipped)"
	@tests/scripts/summary.py $(LOGS)

test-all: ## all tests, also failovers, bounds on real time, sanitizers and packages
	@tests/scripts/tools.sh rust python node java c packages docs redis mongodb postgresql mariadb
	@rm -rf $(LOGS) && mkdir -p $(LOGS)
	@$(MAKE) steps TIER=all
	@tests/scripts/summary.py $(LOGS)

# Each step is a target that also works alone, and then builds the bindings it needs. Here, the
# builds come first, so that they don't slow the tests down. WITHOUT lists the skipped languages.
available = $(filter-out $(addprefix %-,$(WITHOUT)),$(1))
BUILDS := dev-java dev-python dev-node $(call tier,,dev-c dev-cli dev-uniffi)
STEPS := test-core test-java test-python test-c test-node test-cli test-sales test-docs \
	$(call tier,,test-deployments test-languages test-examples test-uniffi test-packages)
steps:
	@BUILT=yes tests/steps $(LOGS) "rust-tests downloads" "$(call available,$(BUILDS))" "$(call available,$(STEPS))"

# Builds a binding for the tests: unoptimised, and in places of its own. So a test never replaces a
# build that the README installs. `.venv` belongs to the tests.
dev = $(if $(BUILT),,$(addprefix dev-,$(1)))
dev-% test-% chaos: export FENCELOCK_NODE_MODULE := test.node
dev-%:
	@$(MAKE) $* PROFILE=dev PREFIX=$(DEV_PREFIX) MVN_GOAL=package

downloads: .venv/.ready
	$(if $(filter node,$(WITHOUT)),,$(MAKE) $(NODE_MODULES))
	$(if $(filter java,$(WITHOUT)),,$(MAKE) interop tools-zookeeper)
	$(call tier,,$(MAKE) uniffi-generator)

# With fencelock-shared selected, the drivers get the same features as in all other builds.
testkit: tools-rust ## build target/debug/testkit, which runs a command with its own servers
	cargo build $(LOCKED) -p fencelock-shared -p fencelock-testkit --bin testkit
$(addprefix test-,core deployments python node java c cli uniffi languages sales packages examples docs) \
	chaos bench mutants: $(if $(BUILT),,testkit)

rust-tests: testkit
	cargo test $(LOCKED) $(RUST_TESTED) --no-run
	cargo test $(LOCKED) -p fencelock-cli --no-run
	$(call tier,,cargo test $(LOCKED) $(RUST_TESTED) --test deployments --no-run)

# The tests mostly wait, so more of them run at once than there are cores.
NO_ZOOKEEPER := $(if $(filter java,$(WITHOUT)),--skip zookeeper)
CORE_SERVERS := $(TESTKIT) run redis,mongodb$(if $(NO_ZOOKEEPER),,$(comma)zookeeper)
test-core: export RUST_TEST_THREADS := 6
test-core: $(if $(BUILT),,rust-tests) ## the Rust tests and doc tests, with real servers
	$(CORE_SERVERS) cargo test $(LOCKED) $(RUST_TESTED) --no-fail-fast -- $(CARGO_K) $(NO_ZOOKEEPER) $(RUST_SLOW)
	$(call tier,,cargo test $(LOCKED) -p fencelock --no-default-features --features memory$(comma)file --test conformance -- $(CARGO_K))

test-deployments: $(if $(BUILT),,rust-tests) ## core's tests of failovers and clusters, which start their own servers
	$(CORE_SERVERS) cargo test $(LOCKED) $(RUST_TESTED) --test deployments --no-fail-fast -- $(CARGO_K)

test-python: $(call dev,python) $(call tier,,interop) ## the Python tests, with real servers
	@mkdir -p $(LOGS)
	cd bindings/python && $(WITH_SERVERS) $(PYTEST) \
		--numprocesses=$(AT_ONCE) --dist=worksteal --junitxml=$(LOGS)/test-python.xml

# Prints a report for people, and writes the same report to a file for tests/scripts/summary.py.
NODE_FLAGS = --test-concurrency=$(AT_ONCE) $(NODE_K) \
	--test-reporter=spec --test-reporter-destination=stdout \
	--test-reporter=junit --test-reporter-destination=$(LOGS)/$(1).xml

target/tools/bin/bun: | tools-node
	npm install --global --prefix target/tools --no-audit --no-fund bun@1.5.0

test-node: $(call dev,node) $(call tier,,target/tools/bin/bun) ## the Node tests, with real servers
	@mkdir -p $(LOGS)
	$(WITH_SERVERS) bindings/node/tests/run.sh $(call NODE_FLAGS,test-node)

# All tests run on Maven's JDK. In the slow tier, most run again on this machine's newest JDK.
test-java: $(call dev,java) ## the Java tests and examples, with real servers, on each JDK
	$(WITH_SERVERS) $(MVN_TEST) $(call tier,test,-Pexamples verify) -fae $(MVN_K)
	$(if $(K)$(call tier,quick),,$(WITH_SERVERS) bindings/java/newest-jdk.sh $(MVN_TEST) -pl fencelock surefire:test)

# The library with test hooks is a separate build from the installed one. AddressSanitizer checks
# this library and the repository's crates in it.
C_TESTS := bindings/c/tests/run.sh $(DEV_OUT) $(DEV_PREFIX)
C_HOOKS := $(LOCKED) -p fencelock-c --features test-hooks --crate-type cdylib
test-c: tools-rust tools-c $(call tier,,tools-packages $(call dev,c)) ## the C tests, with real servers; again with AddressSanitizer
	@mkdir -p $(LOGS)
	cargo rustc $(C_HOOKS)
	$(WITH_SERVERS) $(C_TESTS) plain -j 6 --output-junit $(LOGS)/test-c.xml $(C_K)
ifeq ($(K)$(TIER),all)
	RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/bindings/c/tests/rustc-asan.sh cargo rustc $(C_HOOKS)
	$(TESTKIT) run redis $(C_TESTS) asan -j 4 --output-junit $(LOGS)/test-c-asan.xml
endif

test-cli: tools-rust ## the tests of the command, with real servers
	cargo test $(LOCKED) -p fencelock-cli --no-run
	$(WITH_SERVERS) cargo test $(LOCKED) -p fencelock-cli --no-fail-fast -- $(CARGO_K) $(RUST_SLOW)

test-uniffi: $(call dev,uniffi) ## the Kotlin tests, with a real Redis
	$(TESTKIT) run redis $(MVN_TEST) $(KOTLIN) \
		resources:testResources kotlin:test-compile@test-compile surefire:test $(MVN_K)

test-languages: $(call dev,python node java c) interop ## one process of each language contends for one lock, over each server
	@mkdir -p $(LOGS)
	cargo build $(LOCKED) $(RUST_TESTED) --bin peer
	FENCELOCK_TEST_BUILT=$(DEV_OUT) $(WITH_SERVERS) $(PYTEST) \
		tests/e2e/languages tests/e2e/interop --junitxml=$(LOGS)/test-languages.xml

IN_LANGUAGES := $(foreach language,$(filter node java,$(WITHOUT)),and not $(language))
test-sales: $(call dev,python node java) $(if $(BUILT),,interop) ## buyers of each language sell under the fence
	@mkdir -p $(LOGS)
	$(WITH_SERVERS) $(PYTEST) tests/e2e/transactions --junitxml=$(LOGS)/test-sales.xml \
		$(call tier,-k '(fenced_sale or is_lost_oversells) and postgresql $(IN_LANGUAGES)')

# Packs and installs the builds of the other steps. `make dist` makes the packages to publish.
# `test-c` leaves other builds of the C library in the target folder, so this step builds the
# library again.
test-packages: tools-c tools-packages $(call dev,python node java c cli uniffi) ## each package is installed in a clean place and used
	@mkdir -p $(LOGS)
	cargo build $(LOCKED) -p fencelock-c
	bindings/dist.sh $(DEV_OUT) target/packages-debug
	FENCELOCK_TEST_DIST=target/packages-debug $(TESTKIT) run redis $(PYTEST) \
		tests/e2e/packages --junitxml=$(LOGS)/test-packages.xml

test-examples: tools-c tools-packages $(call dev,python node java c) interop ## each example, on each backend
	cargo build $(LOCKED) $(RUST_TESTED) --bin flash_sale --bin order_code
	$(WITH_SERVERS) $(PYTEST) tests/e2e/examples --junitxml=$(LOGS)/test-examples.xml

# The quick tier only runs the code of the first page.
test-docs: $(call dev,python java) $(call tier,,tools-docs $(call dev,node c cli)) ## the code blocks and links of the pages, with real servers
	@mkdir -p $(LOGS)
	$(WITH_SERVERS) $(PYTEST) tests/e2e/docs --junitxml=$(LOGS)/test-docs.xml \
		$(call tier,-k 'not (test_runs or test_fencing or test_operating) or test_runs[README.md $(IN_LANGUAGES)')

# This file is newer than the pinned versions exactly when the environment has them.
.venv/.ready: tests/requirements.txt | tools-python
	python3 -m venv .venv
	$(VENV)/pip install --quiet --disable-pip-version-check $$(grep ^uv== $<)
	$(PIP) -r tests/requirements.txt
	@touch $@

python: tools-rust .venv/.ready ## build the Python wheel below target/wheels, and install it in the tests' .venv
	@rm -rf target/wheels/$(PROFILE)
	$(VENV)/maturin build --manifest-path bindings/python/Cargo.toml --profile $(PROFILE) $(LOCKED) \
		--interpreter $(VENV)/python --compatibility linux --out target/wheels/$(PROFILE)
	$(PIP) --no-index --no-deps --reinstall \
		target/wheels/$(PROFILE)/fencelock-*.whl

INTEROP := target/interop/classpath
interop: $(INTEROP) ## build the Java locks that the Python tests run next to fencelock
$(INTEROP): $(wildcard tests/e2e/interop/java/pom.xml tests/e2e/interop/java/src/main/java/*) | tools-java
	mvn -q -B -Dstyle.color=never -f tests/e2e/interop/java/pom.xml package
	@touch $@

# npm writes this file after it has installed the packages of the lock file.
NODE_MODULES := bindings/node/node_modules/.package-lock.json

$(NODE_MODULES): bindings/node/package.json bindings/node/package-lock.json | tools-node
	cd bindings/node && npm ci --no-audit --no-fund
	@touch $@

node: tools-rust $(NODE_MODULES) ## build the Node binding: bindings/node is ready to require
	$(BUILD) $(CARGO_FLAGS) -p fencelock-node
	node bindings/node/packages.mjs copy $(BUILD_OUT)

# The jar looks for the library in a folder for each system and processor. Maven doesn't notice a
# missing library, so the copy comes before Maven.
JAVA_NATIVE = bindings/java/fencelock/target/native/dev/fencelock/native/$(shell bindings/java/native/classifier.sh)
JAVA_LIBRARY := $(if $(filter Darwin,$(shell uname -s)),libfencelock_java.dylib,libfencelock_java.so)
MVN := mvn -B -ntp -q -f bindings/java
MVN_TEST = $(MVN) -Dtest.reports=$(LOGS)/$@
KOTLIN := -Pkotlin -pl kotlin

java: tools-rust tools-java ## build the jars, native library included, and install them in your local Maven repository
	$(BUILD) $(CARGO_FLAGS) -p fencelock-java
	@mkdir -p $(JAVA_NATIVE)
	cp $(BUILD_OUT)/$(JAVA_LIBRARY) $(JAVA_NATIVE)/
	$(MVN) $(MVN_GOAL) -DskipTests

c: tools-rust ## build the C library and install it in PREFIX, which is target/install
	cargo build $(CARGO_FLAGS) -p fencelock-c
	bindings/c/install.sh $(BUILD_OUT) $(PREFIX)

# The generator is built on its own, because the features of uniffi that it needs would make the
# library larger. It has its own folder, because it takes two minutes, and other builds would have to
# wait.
uniffi-generator: tools-rust
	cargo build $(LOCKED) -p fencelock-uniffi-bindgen --target-dir target/uniffi-bindgen

# The generator reads the library's symbols, so the library is only stripped afterwards.
uniffi: tools-java uniffi-generator ## build the Kotlin jar and install it in your local Maven repository
	cargo rustc $(CARGO_FLAGS) -p fencelock-uniffi --lib -- -C strip=none
	bindings/uniffi/generate.sh $(BUILD_OUT)
	$(MVN) $(KOTLIN) -am $(MVN_GOAL) -Dmaven.test.skip=true

cli: tools-rust ## build the command and install it in PREFIX, with manual and completions
	cargo build $(CARGO_FLAGS) -p fencelock-cli
	bindings/cli/install.sh $(BUILD_OUT) $(PREFIX)

c-header: tools-rust ## write include/fencelock.h anew from bindings/c/src
	cargo run $(LOCKED) -p fencelock-c-header

lint: lint-rust lint-macos lint-python lint-node docs ## style, types, licences, the C header, the macOS target and the references

# Clippy skips uniffi's generator, which is three lines of code on top of more than fifty crates.
lint-rust: tools-rust tools-lint .venv/.ready
	cargo fmt --all --check
	cargo clippy $(LOCKED) --workspace --exclude fencelock-uniffi-bindgen --all-targets -- -D warnings
	for backend in memory file redis mongodb zookeeper; do for targets in --all-targets --test=deployments; do \
		cargo clippy $(LOCKED) -p fencelock --no-default-features --features $$backend $$targets -- -D warnings; done; done
	$(VENV)/cargo-deny check bans licenses sources
	cargo test --quiet $(LOCKED) -p fencelock-c-header

lint-macos: tools-rust tools-lint
	tests/scripts/check-macos.sh $(LOCKED)

lint-python: .venv/.ready
	$(VENV)/ruff check .
	$(VENV)/ruff format --check .
	$(VENV)/mypy --strict tests/scripts/summary.py tests/conformance/cases.py \
		tests/scripts/publish.py tests/scripts/build_site.py
	$(VENV)/mypy --strict tests/chaos/mutate.py
	tests/chaos/mutate.py --check applies
	MYPYPATH=bindings/python/python $(VENV)/mypy --strict tests/bench/driver.py
	MYPYPATH=bindings/python/python $(VENV)/mypy --strict tests/e2e/languages
	MYPYPATH=bindings/python/python $(VENV)/mypy --strict tests/e2e/transactions
	MYPYPATH=bindings/python/python $(VENV)/mypy --strict tests/e2e/docs
	MYPYPATH=bindings/python/python:tests/e2e/docs $(VENV)/mypy --strict tests/e2e/packages
	MYPYPATH=tests/e2e/interop $(VENV)/mypy --strict --disable-error-code=import-untyped tests/e2e/interop
	MYPYPATH=bindings/python/python $(VENV)/mypy --strict tests/scripts/draw_top.py
	MYPYPATH=bindings/python/python $(VENV)/mypy --strict examples/python tests/e2e/examples
	cd bindings/python && $(VENV)/mypy

# Biome runs from the root, because it also checks the examples and the benchmark. Its settings
# exclude their own file. Otherwise Biome would find them again on the way, as those of another
# project.
lint-node: $(NODE_MODULES)
	bindings/node/node_modules/.bin/biome check --error-on-warnings --config-path=bindings/node

# Missing documentation, dead links and all other warnings are errors here. `--examples` selects
# nothing, but then libraries have the features that they have in tests, and aren't checked again.
docs: tools-java dev-python $(NODE_MODULES) ## the reference of each language, below target/docs
	RUSTDOCFLAGS='-D warnings' cargo doc $(LOCKED) --no-deps -p fencelock --all-features --lib --examples
	@mkdir -p target/docs && rm -rf target/docs/*
	cp -r target/doc target/docs/rust
	$(VENV)/python -W error -m pdoc --docformat google fencelock -o target/docs/python
	cd bindings/node && node_modules/.bin/typedoc
	$(MVN) compile javadoc:javadoc
	cp -r bindings/java/fencelock/target/reports/apidocs target/docs/java
	cp -r bindings/java/spring-boot-starter/target/reports/apidocs target/docs/spring

pictures: $(call dev,python cli) ## draw the pictures of the pages
	$(VENV)/python tests/scripts/draw_top.py

site: tools-rust $(NODE_MODULES) .venv/.ready ## the pages as a website with search, below target/site
	command -v mdbook >/dev/null || cargo install --quiet --locked --root target/tools \
		--no-default-features --features search mdbook@0.5.4
	cd target/tools && tar -xzf "$$(npm pack --silent mermaid@13.0.0)" package/dist/mermaid.min.js
	$(VENV)/python tests/scripts/build_site.py

bench: tools-bench ## measure the speeds that the pages publish, as ratios in one run
	tests/bench/run.sh
	$(TESTKIT) run redis,postgresql $(VENV)/python tests/e2e/transactions/cost.py

# Valgrind checks the whole library, with its dependencies.
chaos: tools-chaos tools-c $(call dev,c python node java) interop ## faults at random moments against real servers; the C tests under valgrind
	tests/chaos/run.sh
	$(WITH_SERVERS) $(VENV)/python tests/e2e/transactions/chaos.py
	cargo rustc $(C_HOOKS)
	$(TESTKIT) run redis $(C_TESTS) valgrind -j 2

mutants: tools-rust ## break one rule of core at a time; a test must catch each. K selects by name
	$(CORE_SERVERS) tests/chaos/mutate.py $(if $(K),'$(K)')

# On Linux, zig links with the C library of 2012, so the packages run on systems as old as RHEL 7.
OLD_LINUX := $(if $(filter Linux,$(shell uname -s)),$(shell uname -m)-unknown-linux-gnu)
RELEASE := cargo $(if $(OLD_LINUX),zigbuild --target $(OLD_LINUX).2.17,build)
RELEASED := $(abspath $(CARGO_TARGET_DIR)/$(OLD_LINUX)/release)
dist: export PATH := $(VENV):$(PATH)
dist: dist-tools ## the packages to publish, with checksums and sizes, below target/packages
	$(MAKE) dev-uniffi
	$(RELEASE) --release --locked $(addprefix -p fencelock-,node java uniffi c cli)
	$(MAKE) node java BUILD=true BUILD_OUT=$(RELEASED)
	bindings/dist.sh $(RELEASED) target/packages

dist-tools: .venv/.ready
	$(PIP) ziglang==0.17.1 cargo-zigbuild==0.24.1
	command -v cargo-cyclonedx >/dev/null || \
		cargo install --quiet --locked --root target/tools cargo-cyclonedx@0.5.9
	command -v cargo-bundle-licenses >/dev/null || \
		cargo install --quiet --locked --root target/tools cargo-bundle-licenses@5.0.0

clean: ## remove everything that was built
	rm -rf target .venv bindings/node/node_modules bindings/node/*.node
