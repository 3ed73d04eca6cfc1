# Sets up, runs and tests a checkout; `make help` lists the targets. Needs Python 3.14 or 3.15, make and a package index.
# .python-version names 3.14, because postgast, the SQL router's parser, has no wheel for 3.15. There, pip compiles it.
PYTHON ?= $(or $(shell command -v python$$(cat .python-version)),python3)
VENV := .venv
BIN := $(VENV)/bin
TYPESCRIPT := sdk/typescript
PIP := $(BIN)/python -m pip --disable-pip-version-check
# A checkout builds and runs with the tested dependency versions; `pip install .` takes the latest ones.
LOCKED := --constraint constraints.txt --build-constraint constraints.txt
# A .venv that make did not create, such as the tutorial's, may have a pip without --build-constraint.
PIN_PIP := $(PIP) install --quiet --constraint constraints.txt pip
SOURCES := pyproject.toml constraints.txt setup.py pilotfish_command.py sdk/bundled_loader.py $(shell find agent examples plugins sdk/pilotfish -name '*.py' -o -name '*.json' -o -name '*.[ch]')

# The last release, 0.9.0, from which rolling upgrades start. tests/across/compat/interface.txt records the names that its manual shows.
RELEASE := 1c2a4d6c
RELEASE_DIR := .cache/release-$(RELEASE)

# More workers than cores, because many tests wait for the processes that they start.
WORKERS ?= 4
PYTEST = $(BIN)/python -m pytest -n $(WORKERS) --dist loadgroup
WITH_CONDA = PATH="$(CURDIR)/.cache/conda/bin:$$PATH"
# Without cached bytecode, every test process compiles the modules that it imports again.
unexport PYTHONDONTWRITEBYTECODE

# tests/ has a folder for each subsystem, and `across` for what crosses them.
SUITES := $(addprefix test-,proxy cache cluster consensus documents database fleet roleplay across)
UNIT_TESTS := tests/*/unit
SMOKE_TESTS := tests/*/integration/*/test_smoke_*.py

# Every target with a plain name is phony; `make help` prints its "##" comment.
.PHONY: $(SUITES) $(shell sed -n 's/^\([a-z][a-z0-9-]*\):.*/\1/p' Makefile)

# The fleet uses Redis and a PostgreSQL new enough for sharding, which most systems lack.
up: $(VENV)/.run $(if $(filter --fleet,$(ARGS)),$(VENV)/.ml .cache/conda.stamp) ## run the demo; pass options in ARGS, such as ARGS=--fleet or ARGS="--for 10s"
	$(WITH_CONDA) $(BIN)/pilotfish up $(ARGS)

help: ## list these targets
	@awk -F ':.*## ' '/^[a-z][a-z0-9-]*:/ { sub(/:.*/, "", $$1); printf "  %-17s %s\n", $$1, $$2 }' Makefile
	@echo "  test-SUBSYSTEM    run all its tests, slow ones too; BUILD=wheel tests the wheel of make dist. One of: $(SUITES:test-%=%)"

test: test-tools ## run the unit tests and a smoke test of each interface; pass pytest options or paths in ARGS
	$(PYTEST) -m "not slow" -o testpaths="$(UNIT_TESTS) $(SMOKE_TESTS)" $(ARGS)

test-rest: test-tools ## run the quick tests that `make test` leaves out
	$(PYTEST) -m "not slow" --ignore-glob='$(UNIT_TESTS)' --ignore-glob='$(SMOKE_TESTS)' $(ARGS)

test-compiled: install-compiled ## compile with mypyc and run a smoke test of the compiled build
	PILOTFISH_TEST_BUILD=installed $(BIN)/python -m pytest tests/across/integration/packaging/test_installed_build.py $(ARGS)

test-readme: $(VENV)/.dev ## install the checkout on Python 3.15, and run the README's examples
	$(BIN)/python -m pytest tests/across/packaging/test_readme.py $(ARGS)

# Without its stamps, the next target installs the checkout again.
$(SUITES): test-%: test-tools-slow last-release
ifeq ($(BUILD),wheel)
	rm -f $(VENV)/.dev $(VENV)/.run
	$(PIP) install --quiet --force-reinstall --no-deps dist/pilotfish-[0-9]*.whl
endif
	PILOTFISH_TEST_SUITE=full $(if $(filter wheel,$(BUILD)),PILOTFISH_TEST_BUILD=installed) COMPAT_RELEASE=$(RELEASE_DIR) \
	  $(PYTEST) --no-loadscope-reorder $(ARGS) tests/$*

test-all: $(SUITES) ## run the tests of every subsystem and those across them, slow ones too

release-check: $(VENV)/bin/python ## run every test, in stages, and resume after the last that passed (needs root); ARGS=--list, or ARGS=test-cache
	$(BIN)/python -m tests.release $(ARGS)

mutation: test-tools .cache/mutation/.installed ## plant bugs in the code that guards data, and print the survivors; SEED=1 ARGS="--area raft"
	.cache/mutation/bin/python -m tests.mutation --seed $(SEED) $(ARGS)

.cache/mutation/.installed: tests/mutation/requirements.txt
	$(PYTHON) -m venv --clear $(@D)
	$(@D)/bin/pip install --disable-pip-version-check --quiet --requirement $<
	touch $@

test-kubernetes: $(VENV)/.dev .cache/conda.stamp .cache/kubernetes/bin last-release ## test linked clusters and NetworkPolicies on a stand-in kubelet (needs root)
	$(BIN)/python -m pytest $(or $(TESTS),tests/across/kubernetes) --strict-skips --timeout 900 -rP $(ARGS)

NODE_STATE ?= $(CURDIR)/.cache/node
# COMPILE=dist builds the images from the wheel of `make dist`.
WITH_NODE = STATE="$(NODE_STATE)" COMPILE=$(COMPILE) tests/across/containers/node/node.sh run
test-containers: $(VENV)/.dev $(NODE_STATE)/fetched ## build the images, and run them under Docker Compose and a real kubelet (needs root)
	$(WITH_NODE) $(BIN)/python -m pytest $(or $(TESTS),tests/across/containers) --strict-skips --timeout 1800 $(ARGS)

sidecar-cost: COMPILE = 1
sidecar-cost: $(VENV)/.dev $(NODE_STATE)/fetched ## measure the slim image's size, start-up and idle cost on a real kubelet (needs root)
	$(WITH_NODE) $(BIN)/python -m tests.across.containers.sidecar_cost $(ARGS)

$(NODE_STATE)/fetched: tests/across/containers/node/fetch.sh constraints.txt .python-version
	STATE="$(NODE_STATE)" $<
	touch $@

.cache/kubernetes/bin:
	micromamba create --yes --quiet --prefix "$(CURDIR)/$(@D)" --override-channels --channel conda-forge \
	  kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4 etcd

# These tests share no servers, so any idle worker may take the next one.
compat: $(VENV)/.dev .cache/conda.stamp $(TYPESCRIPT)/node_modules/.package-lock.json last-release ## check every release's stored data, and names, rolling upgrades and the SDK against the last release
	COMPAT_RELEASE=$(RELEASE_DIR) $(PYTEST) --dist worksteal $(ARGS) $(or $(TESTS),tests/across/compat)

compare-released: $(VENV)/.dev last-release ## list how the last release's examples behave differently with this agent
	$(BIN)/python -m tests.across.compat.behaviour $(RELEASE_DIR) $(ARGS)

test-released: test-tools last-release ## run the last release's API and SDK tests against this agent
	$(BIN)/python -m tests.across.compat.released_suite $(RELEASE_DIR) -n $(WORKERS) --dist loadgroup $(ARGS)

last-release: $(RELEASE_DIR)/.installed ## install the last release into .cache

# A release comes from the history, which a shallow clone lacks.
.cache/release-%/.installed:
	git cat-file -e '$*^{commit}' || git fetch --quiet --unshallow
	rm -rf $(@D) && mkdir -p $(@D)
	git archive $* | tar -x -C $(@D)
	$(PYTHON) -m venv $(@D)/.venv
	cd $(@D) && PILOTFISH_COMPILE=0 .venv/bin/pip install --disable-pip-version-check --quiet --no-compile --constraint constraints.txt '.[postgres]'
	touch $@

dist: COMPILE = 1
dist: typescript ## build the sdists, the compiled wheel, both SDKs and the Helm chart (pulling IMAGE) into dist/
	rm -rf dist
	PILOTFISH_COMPILE=0 $(BIN)/python -m build --sdist
	PILOTFISH_COMPILE=$(COMPILE) PILOTFISH_OPTIMIZE=2 $(PIP) wheel $(LOCKED) --no-deps --no-cache-dir --wheel-dir dist dist/pilotfish-*.tar.gz
	$(BIN)/python -m build --outdir dist sdk
	cd $(TYPESCRIPT) && npm pack --loglevel warn --pack-destination "$(CURDIR)/dist"
	$(BIN)/python charts/package.py dist $(IMAGE)

check: static ## run the static checks and the quick unit, property and architecture tests
	$(PYTEST) -q -m "not slow" $(UNIT_TESTS) tests/*/property tests/across/architecture

static: typescript ## check lint rules, formatting, types and import layering
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	PYTHONPATH=sdk $(BIN)/lint-imports
	cd $(TYPESCRIPT) && npm run --silent lint

typescript: $(VENV)/.dev $(TYPESCRIPT)/node_modules/.package-lock.json ## generate the TypeScript SDK's types from the OpenAPI document, and compile it
	rm -rf $(TYPESCRIPT)/dist
	$(BIN)/python -m sdk.generate.openapi $(TYPESCRIPT)/build/openapi.json
	cd $(TYPESCRIPT) && npm run --silent build

$(TYPESCRIPT)/node_modules/.package-lock.json: $(TYPESCRIPT)/package.json $(TYPESCRIPT)/package-lock.json
	npm ci --prefix $(TYPESCRIPT) --loglevel error --no-audit --no-fund

docs: $(VENV)/.dev ## regenerate the blocking SDK, reference pages, schema, alert rules and dashboards
	$(BIN)/python -m sdk.generate.blocking
	$(BIN)/python -m agent config schema > config/pilotfish.schema.json
	$(BIN)/python -m agent config reference > docs/reference/configuration.md
	$(BIN)/python -m agent config plugins > docs/reference/plugins-configuration.md
	$(BIN)/python -m agent config metrics > docs/reference/metrics.md
	$(BIN)/python -m agent monitoring runbook > docs/operations/alerts.md
	$(BIN)/python -m agent monitoring rules > charts/pilotfish/files/rules/pilotfish.yaml
	$(BIN)/python -m agent monitoring dashboards --out charts/pilotfish/files/dashboards
	$(BIN)/python charts/document.py
	$(BIN)/python -m agent config endpoints > docs/reference/coordinator-api.md
	$(BIN)/python docs/site/hooks.py

site: $(VENV)/.dev ## build the manual into build/site; fails on a broken link
	$(BIN)/python -m mkdocs build

picture: $(VENV)/.run ## redraw docs/images/demo.svg from a running demo
	$(BIN)/python docs/images/draw_demo.py docs/images/demo.svg

mesh-picture: $(VENV)/.dev ## redraw docs/images/mesh-page.png from eight running agents (needs Chromium)
	$(BIN)/python docs/images/draw_mesh.py docs/images/mesh-page.png

fleet-picture: $(VENV)/.dev .cache/conda.stamp ## redraw the console in docs/images from the fleet demo, healthy and with faults (needs Chromium)
	$(BIN)/python docs/images/draw_fleet.py docs/images/laptop.png

SEEDS ?= 2000
SEED ?= 1
sim: $(VENV)/.dev ## check Raft invariants under simulated faults; SEED=1 SEEDS=2000
	$(BIN)/python -m tests.simulators raft --seed $(SEED) --seeds $(SEEDS) --processes 2

fuzz-native: $(VENV)/.dev ## compare the native module with its Python equivalents under ASan and UBSan; SEED=1 SEEDS=2000
	$(BIN)/python -m tests.across.fuzz.native --first $(SEED) --seeds $(SEEDS) $(ARGS)

system-packages: ## install the Debian packages that the tests use (needs root or sudo)
	.ci/install-system-packages

test-tools: ## install the tests' Python, conda-forge and npm packages into the checkout
	@$(MAKE) --silent --jobs 3 $(VENV)/.dev .cache/conda.stamp .cache/conda-oldest.stamp test-tools-npm
	@$(BIN)/python -m tests.cache.conformance.cache_suite --fetch-only

test-tools-slow: test-tools .cache/conda-slow.stamp ## also install the programs of the slow tests
	.ci/install-system-packages tests/debian-packages-slow.txt || echo "The tests that need those packages are skipped."

test-tools-npm: .cache/npm.stamp ## install only the tests' npm packages and the TypeScript compiler
	@$(MAKE) --silent $(TYPESCRIPT)/node_modules/.package-lock.json || echo "Could not install the TypeScript compiler; its tests will be skipped."

# Tests check that the compiled code is correct, so they skip C optimization; `python -m loadtest` makes its own build.
install-compiled: $(VENV)/.dev ## install an unoptimized compiled build into the virtual environment
	rm -rf build/lib* $(VENV)/.dev $(VENV)/.run
	PILOTFISH_COMPILE=1 PILOTFISH_OPTIMIZE=0 $(PIP) install --quiet $(LOCKED) --no-deps .

coherence: $(VENV)/.dev ## check object staleness bounds while links and servers fail; RUNS=10
	COHERENCE_SEEDS=$(or $(RUNS),10) $(BIN)/python -m pytest -q tests/cache/integration/objects/test_coherence.py \
		tests/cache/integration/objects/test_coherence_regions.py -k "links or regions or linearizable"

chaos: $(VENV)/.dev ## kill, pause and (as root) partition agents, then check the histories; MINUTES=5 SEED=1
	$(BIN)/python -m tests.consensus.chaos --minutes $(or $(MINUTES),5) --seed $(or $(SEED),1) $(ARGS)

constraints: ## update constraints.txt to the latest dependency versions
	rm -rf $(VENV)/.fresh && $(PYTHON) -m venv $(VENV)/.fresh
	$(VENV)/.fresh/bin/python -m pip install --quiet --upgrade pip setuptools
	PILOTFISH_COMPILE=0 $(VENV)/.fresh/bin/python -m pip install --quiet '.[dev,ml,bench]' 'mypy[mypyc]' setuptools
	$(VENV)/.fresh/bin/python -m pip freeze --all --exclude pilotfish > constraints.txt
	rm -rf $(VENV)/.fresh

clean: ## remove the virtual environment, test tools and build output
	rm -rf $(VENV) .cache tests/node_modules build dist *.egg-info sdk/build sdk/*.egg-info $(addprefix $(TYPESCRIPT)/,node_modules build dist src/generated)

# After Ctrl-C, make deletes this target, and --clear then removes the half-installed pip.
# A newer Python may lack wheels of the pinned packages, and pip would fail minutes later while it builds them.
$(VENV)/bin/python:
	@$(PYTHON) -c 'import sys; sys.exit(not (3, 14) <= sys.version_info[:2] <= (3, 15))' || { \
	  echo "Found $$($(PYTHON) --version), expected Python 3.14 or 3.15. Choose one with: make $(MAKECMDGOALS) PYTHON=python3.14" >&2; exit 1; }
	$(PYTHON) -m venv --clear $(VENV)
	$(PIN_PIP)

# A regular install, not an editable one, so that it matches what users get. A source change installs it again;
# build/lib* goes first, or setuptools would package deleted modules.
# The demo is interpreted because compiling takes minutes; `make up COMPILE=auto` compiles it.
COMPILE ?= 0
$(VENV)/.run: $(VENV)/bin/python $(SOURCES)
	@echo "Installing Pilotfish into $(VENV). The first installation can take a few minutes."
	$(PIN_PIP)
	rm -rf build/lib*
	PILOTFISH_COMPILE=$(COMPILE) $(PIP) install --quiet $(LOCKED) '.[postgres]'
	touch $@

# The fleet demo trains its models with LightGBM.
$(VENV)/.ml: constraints.txt | $(VENV)/.run
	$(PIP) install --quiet $(LOCKED) lightgbm
	touch $@

# The tests import a small part of these packages, so Python writes the bytecode as they do, and pip writes none.
$(VENV)/.dev: $(VENV)/bin/python $(SOURCES)
	$(PIN_PIP)
	rm -rf build/lib*
	PILOTFISH_COMPILE=0 $(PIP) install --quiet --no-compile $(LOCKED) '.[dev,ml]' matplotlib
	touch $@ $(VENV)/.run $(VENV)/.ml

# These installs may fail: the demo and the tests then name what they lack, and the next run tries again.
.cache/conda.stamp: tests/conda-packages.txt
.cache/conda-slow.stamp: tests/conda-packages-slow.txt
.cache/conda-oldest.stamp: tests/conda-packages-oldest.txt
.cache/conda.stamp .cache/conda-slow.stamp .cache/conda-oldest.stamp:
	@rm -rf $(basename $@)
	@echo "Installing $< from conda-forge into $(basename $@)"
	@command -v micromamba >/dev/null \
		&& micromamba create --yes --quiet --prefix "$(CURDIR)/$(basename $@)" --override-channels --channel conda-forge --file $< \
		&& touch $@ || echo "micromamba is missing or failed. The demo uses the programs on the PATH, and tests that need others are skipped."

.cache/npm.stamp: tests/package.json tests/package-lock.json
	@mkdir -p .cache
	@npm ci --prefix tests --loglevel error --no-audit --no-fund \
		&& touch $@ || echo "Could not install $< with npm; tests that need those packages will be skipped."
