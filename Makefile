# Coterie: every way to run, test and measure it from a checkout.
#
# Needs make and Python 3.11 or newer; the rest is installed into .venv at the first call, by uv
# where there is one and by pip otherwise, from the lock files and with their hashes.

.DEFAULT_GOAL := help
MAKEFLAGS += --no-builtin-rules
# Some images disable bytecode. The tests start thousands of processes, which would compile everything again.
unexport PYTHONDONTWRITEBYTECODE

VENV := .venv
BIN := $(VENV)/bin
RUNTIME := $(VENV)/.runtime
TESTING := $(VENV)/.testing
DJANGO := $(VENV)/.django
DOCS := $(VENV)/.docs
READY := $(VENV)/.ready

# For `make simulate` and `make swarm`: first:last+1.
SEEDS ?= 0:400
# For pytest: make test ARGS="-k locks".
ARGS ?=

# macOS has make 3.81, which lacks this option.
OUTPUT_SYNC := $(if $(filter output-sync,$(.FEATURES)),--output-sync)

FIRST := run demo test check long format generate docs clean
LIST = awk -F ':.*\#\# ' '/^[a-z-]+:/ && NF == 2 { printf "make %-12s %s\n", $$1, $$2 }'

.PHONY: help help-all
help:
	@for target in $(FIRST); do grep "^$$target:" Makefile; done | $(LIST)
	@printf '\nFault tests, benchmarks and the other targets: make help-all\n'
help-all:
	@$(LIST) Makefile

# --- running ----------------------------------------------------------------------------------

.PHONY: run
run: $(RUNTIME) ## a cluster of three nodes on this machine, at 127.0.0.1:7101 to 7103; Ctrl-C ends it
	@exec $(BIN)/coterie dev

.PHONY: demo
demo: $(RUNTIME) ## a guided tour: a lock and a job survive a killed leader, and a schedule fails
	@exec $(BIN)/coterie demo

# --- testing ----------------------------------------------------------------------------------

PYTEST := $(BIN)/python -m pytest

# Many tests wait for other processes, so there are more workers than processors on a small machine.
# The tests of a file share a cluster. Files with few tests are often the slowest, so do not run them last.
TESTS := $(PYTEST) --numprocesses=4 --dist=loadfile --no-loadscope-reorder

# `make test` runs the short tests at these paths, which cover each feature that users see.
# `make check` runs all other short tests.
FEATURES := tests/integration/test_kills.py 'tests/simulation/test_seeds.py::test_all_workloads[mixed]' \
	tests/cli/run/test_lock.py tests/cli/test_examples.py \
	tests/client/ tests/fronts/ tests/gateway/routes/ tests/machine/primitives/
SELECT_test := -m "not long" $(FEATURES)
SELECT_check := -m "not long" $(FEATURES:%=--ignore=%) $(FEATURES:%=--deselect=%)

.PHONY: test
test: ## primitives, fronts, SDK, command line, a few simulated clusters and a real one
	@echo "make test takes about 5 minutes on two cores, with its installation; make check tests more"
	@$(MAKE) --no-print-directory --silent $(VENV)/.bytecode-test
	@$(TESTS) $(SELECT_test) $(ARGS)

.PHONY: check
check: $(DJANGO) ## lint, types, imports, and all other short tests: also Django, Go, TypeScript, and a partition with toxiproxy
	@$(MAKE) --no-print-directory --jobs=2 $(OUTPUT_SYNC) $(VENV)/.bytecode-check lint-python types contracts
	@$(TESTS) $(SELECT_check) $(ARGS)

# In a new clone, each worker would compile all modules at the same time. The tests report any errors.
$(VENV)/.bytecode-%: $(TESTING)
	@$(PYTEST) --collect-only $(SELECT_$*) >/dev/null || true
	@touch $@

EVERY ?= 3

.PHONY: test-stalled
test-stalled: $(DJANGO) ## the short tests, while their processes are stopped for 1.2 s about every 3 s (EVERY=3)
	@$(BIN)/python -m tests.stalls --every $(EVERY) $(TESTS) -m "not long" $(ARGS)

# tests/parts.py assigns each long test to one of them.
PARTS = models storage gateway fronts sdk clients cli dashboard deploy docs recipes jepsen cost cluster floods
LONG := $(addprefix long-,$(PARTS))

.PHONY: long $(LONG)
long: ## all other tests, part after part (PARTS="storage docs" selects; `make long-docs` runs one)
	@$(MAKE) --no-print-directory --jobs=1 --keep-going $(or $(LONG),$(error PARTS is empty))

# pytest exits with 5 if it selects no test. Only one of the two runs may do that.
$(LONG): long-%: toxiproxy programs
	@echo "make $@"
	@$(TESTS) -m "part(name='$*') and not (alone or floods)" $(ARGS); together=$$?; \
	$(PYTEST) -m "part(name='$*') and (alone or floods)" $(ARGS); alone=$$?; \
	case $$together,$$alone in \
		0,0 | 0,5 | 5,0) ;; \
		5,5) echo "$@ selects no test; check PARTS and ARGS" >&2; exit 1 ;; \
		*) exit 1 ;; \
	esac

ON = systemd compose kubernetes
# Only from the command line: the test changes the named engine and cluster.
ENGINE =
CONTEXT =
LOAD =

.PHONY: deploy-test
deploy-test: $(TESTING) ## the manual's commands on real systemd, Docker and Kubernetes (see CONTRIBUTING.md)
	@DEPLOY_TEST_ENGINE='$(ENGINE)' DEPLOY_TEST_CONTEXT='$(CONTEXT)' DEPLOY_TEST_LOAD='$(LOAD)' \
		$(PYTEST) $(ON:%=tests/deploy/on_%.py) $(ARGS)

DRIVER ?= $(BIN)/python clients/conformance/python_driver.py

.PHONY: conformance
conformance: $(TESTING) ## test a client against the rules for clients (DRIVER="command" ARGS="--only L3")
	@$(BIN)/python clients/conformance $(ARGS) -- $(DRIVER)

.PHONY: unit
unit: $(READY) ## all tests except tests/integration (ARGS="-k locks" selects)
	@$(TESTS) --ignore=tests/integration $(ARGS)

.PHONY: integration
integration: $(READY) ## the tests of real processes
	@$(TESTS) -m "not floods" tests/integration $(ARGS)

WALKS ?= 10

.PHONY: walks
walks: $(READY) ## the unit tests with many more random walks, seeds and examples (WALKS=10)
	@COTERIE_WALKS=$(WALKS) $(TESTS) --timeout=3600 --ignore=tests/integration $(ARGS)

# `make check` runs tests/clients/test_linters.py with the other short tests.
.PHONY: lint lint-python
lint: lint-python ## check rules and format of Python, Go, TypeScript and JavaScript (ARGS="-k oxlint" selects)
	@$(PYTEST) tests/clients/test_linters.py $(ARGS)
lint-python: $(TESTING) ## check rules and format of Python only, with ruff
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .

SDK := $(addprefix cluster/coterie/,client django fencing.py types.py)

# Each platform has its own cache, because a change of the platform invalidates it.
.PHONY: types types-linux types-darwin types-win32
types: types-linux types-darwin types-win32 ## check types for Linux and macOS, and those of the SDK for Windows
types-linux types-darwin: types-%: $(TESTING)
	@$(BIN)/mypy --platform $* --cache-dir .mypy_cache/$*
types-win32: $(TESTING)
	@$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32 $(SDK)

.PHONY: contracts
contracts: $(TESTING) ## check imports between packages
	@$(BIN)/lint-imports --no-logo

.PHONY: toxiproxy
toxiproxy: $(READY) ## find or build toxiproxy, with which tests cut connections
	@$(BIN)/python -m jepsen.tools.toxiproxy_server

.PHONY: programs
programs: $(READY) ## find or fetch programs of Debian that some tests use
	@$(BIN)/python -m jepsen.tools.debian_programs

WORKLOAD ?= all
NEMESIS ?= mixed
SEED ?= 1
MINUTES ?= 15
HOURS ?= 24
JEPSEN := $(BIN)/python jepsen-style

.PHONY: jepsen
jepsen: $(READY) toxiproxy ## fault tests on real clusters (WORKLOAD=all NEMESIS=mixed SEED=1 MINUTES=15)
	@$(JEPSEN) --workload $(WORKLOAD) --nemesis $(NEMESIS) --seed $(SEED) --minutes $(MINUTES)

.PHONY: jepsen-smoke
jepsen-smoke: $(READY) toxiproxy ## a fixed selection of the fault tests, in three minutes
	@$(JEPSEN) --smoke

.PHONY: soak
soak: $(READY) toxiproxy ## fault tests for hours, seed after seed; failing histories are kept (HOURS=24)
	@$(JEPSEN) --soak $(HOURS)

.PHONY: drills
drills: $(READY) toxiproxy ## bad days: does the cluster notice, say why, go on, and recover? (ARGS=--help)
	@$(BIN)/python -m jepsen.drills $(ARGS)

.PHONY: zoo
zoo: $(READY) toxiproxy ## planted bugs, each to be found by the check that it names (ARGS="--only …")
	@$(BIN)/python -m jepsen.zoo --jobs 2 $(ARGS)

BASE ?= HEAD

.PHONY: mutants
mutants: $(VENV)/.mutants ## break each line that differs from a commit, and run its tests (BASE=HEAD)
	@$(BIN)/python -u -m tests.mutants --base $(BASE) $(ARGS)

.PHONY: stock
stock: $(READY) toxiproxy ## stock PySyncObj under the same faults and checks
	@$(BIN)/python -m jepsen.stock $(ARGS)

.PHONY: crosscheck
crosscheck: $(READY) ## our linearizability checker against Porcupine on random histories
	@$(BIN)/python -m jepsen.crosscheck --histories 10000 $(ARGS)

.PHONY: simulate
simulate: $(TESTING) ## whole clusters under faults in virtual time (SEEDS=0:400)
	@$(BIN)/python -m jepsen.simulation --seeds $(SEEDS) --jobs 2

.PHONY: swarm
swarm: $(TESTING) ## random logs over all commands, with restarts from snapshots (SEEDS=0:400)
	@$(BIN)/python -m tests.swarm $(SEEDS)

EXAMPLES ?= 300

.PHONY: fuzz
fuzz: $(READY) ## our OpenAPI document against a real cluster, with many examples (EXAMPLES=300)
	@$(BIN)/python -m tests.gateway.openapi_fuzz --examples $(EXAMPLES)

.PHONY: bench
bench: $(READY) programs ## compare with etcd and other systems (ARGS="--only locks")
	@$(BIN)/python -m benchmarks.run $(ARGS)

.PHONY: chart
chart: $(READY) programs ## measure the rows of the README's chart, and rewrite it and its tables
	@$(BIN)/python -m benchmarks.run $(addprefix --only ,locks network operations workers flows failover)
	@$(BIN)/python -m benchmarks.publish

MKDOCS := NO_MKDOCS_2_WARNING=1 $(BIN)/python -m mkdocs

.PHONY: docs
docs: $(DOCS) ## build the documentation into site/, without a network
	@$(MKDOCS) build --strict --config-file docs/mkdocs.yml
	@echo "file://$(CURDIR)/site/index.html"

.PHONY: pictures
pictures: programs ## take the pictures of the dashboard for the documentation, from a real cluster
	@$(BIN)/python -m tests.dashboard.pictures

.PHONY: docs-serve
docs-serve: $(DOCS) ## show the documentation at http://127.0.0.1:8000, rebuilt at every change; Ctrl-C ends it
	@$(MKDOCS) serve --config-file docs/mkdocs.yml --dev-addr 127.0.0.1:8000

DIST = dist

.PHONY: dist
dist: $(DOCS) ## build the wheel, the source package, the npm package and the site into dist/ (needs Git and npm)
	@NO_MKDOCS_2_WARNING=1 $(BIN)/python deploy/release.py dist '$(DIST)'

# --- maintenance ------------------------------------------------------------------------------

.PHONY: format
format: $(TESTING) ## let ruff format and fix what it can
	@$(BIN)/ruff check --fix-only .
	@$(BIN)/ruff format .

.PHONY: generate
generate: $(TESTING) ## update all generated files after a change of the API, the settings, the commands or an example; runs some tests
	@$(BIN)/python cluster/generate.py
	@$(BIN)/python -m tests.gateway.record_answers
	@$(BIN)/python -m tests.wire.record_levels
	@$(BIN)/python deploy/generate_alerts.py
	@$(BIN)/python docs/reference.py
	@$(BIN)/python clients/go/generate.py
	@$(BIN)/python clients/typescript/generate_api.py
	@$(BIN)/python docs/includes.py

.PHONY: dashboard
dashboard: $(READY) ## format the dashboard, update its libraries and check its types (needs npm)
	@$(BIN)/python -m tests.dashboard.tools

LOCK := uv pip compile --quiet --universal --generate-hashes --no-emit-index-url \
	--no-emit-find-links --no-annotate --no-header

.PHONY: lock
lock: ## write the lock files again from pyproject.toml (needs uv; ARGS=--upgrade moves the pins)
	$(LOCK) $(ARGS) --group build --output-file requirements/build.lock
	$(LOCK) $(ARGS) pyproject.toml --all-extras --constraint requirements/build.lock \
		--output-file requirements/deploy.lock
	$(LOCK) $(ARGS) pyproject.toml --all-extras --group dev --constraint requirements/build.lock \
		--constraint requirements/deploy.lock --output-file requirements/dev.lock
	$(LOCK) $(ARGS) pyproject.toml --extra fast --constraint requirements/dev.lock \
		--output-file requirements/run.lock
	$(LOCK) $(ARGS) pyproject.toml --all-extras --group test --group lint \
		--constraint requirements/dev.lock --output-file requirements/test.lock
	$(LOCK) $(ARGS) --group django --constraint requirements/dev.lock --output-file requirements/django.lock
	$(LOCK) $(ARGS) --group django6 --python-version 3.12 --output-file requirements/django6.lock
	$(LOCK) $(ARGS) --group docs --constraint requirements/dev.lock --output-file requirements/docs.lock
	$(LOCK) $(ARGS) --group mutants --constraint requirements/dev.lock --output-file requirements/mutants.lock
	$(LOCK) pyproject.toml --all-extras --no-deps --resolution lowest | \
		$(LOCK) $(ARGS) pyproject.toml --all-extras --group test --constraint - \
		--output-file requirements/lowest.lock

.PHONY: clean
clean: ## remove the environment, built tools, data of `make run` and every cache
	rm -rf $(VENV) .tools .coterie .data dist site .coverage .hypothesis
	rm -rf .import_linter_cache .mypy_cache .pytest_cache .ruff_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# --- the environment --------------------------------------------------------------------------

# Each target installs only what it needs: to run, for `make test`, `make check` or `make docs`, or everything.
# Each step has a stamp that is written last, so that an interrupted installation is repeated.
#
# The lock files are complete, so `--no-deps`: no installer resolves anything, and what is published
# tomorrow cannot change what is installed. (pip before 23.3 resolves extras again otherwise, and
# refuses newer versions for want of a hash.) What builds comes first: pysyncobj is published as
# source only, and pip before 23.1 would run its setup.py, which records files that it does not install.
INSTALL = if command -v uv >/dev/null; then set -- uv pip install --python $(BIN)/python; \
	else set -- $(BIN)/python -m pip --disable-pip-version-check install --progress-bar off \
		--use-pep517 --no-compile; fi; \
	set -- "$$@" --quiet --no-deps

$(RUNTIME): requirements/build.lock requirements/run.lock pyproject.toml
	@python=$$(for name in $(PYTHON) python3.14 python3.13 python3.12 python3.11 python3 python; do \
		if $$name -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; \
		then echo $$name; break; fi; done); \
	if [ -z "$$python" ]; then \
		echo "Coterie needs Python 3.11 or newer; none of python3.11 to python3.14 and" \
			"python3 is one. Install it, or name one: make PYTHON=/path/to/python3" >&2; \
		exit 1; \
	fi; \
	echo "installing into $(VENV) with $$python"; \
	if [ ! -x $(BIN)/python ]; then \
		if command -v uv >/dev/null; then uv venv --quiet --python "$$(command -v $$python)" $(VENV); \
		else $$python -m venv $(VENV); fi; \
	fi && \
	$(INSTALL) && \
	"$$@" --require-hashes --requirement requirements/build.lock && \
	"$$@" --require-hashes --no-build-isolation --requirement requirements/run.lock && \
	"$$@" --no-build-isolation --editable .
	@touch $@

$(TESTING): requirements/test.lock $(RUNTIME)
$(DJANGO): requirements/django.lock $(TESTING)
$(DOCS): requirements/docs.lock $(RUNTIME)
$(VENV)/.mutants: requirements/mutants.lock $(READY)
# It replaces locked versions, so tests/test_installing.py makes it in another VENV.
$(VENV)/.lowest: requirements/lowest.lock $(RUNTIME)
# So does this one, for tests/django/test_maintenance_tasks.py.
$(VENV)/.django6: requirements/django6.lock $(RUNTIME)
$(TESTING) $(DJANGO) $(DOCS) $(VENV)/.mutants $(VENV)/.lowest $(VENV)/.django6:
	@echo "installing $<"
	@$(INSTALL) && "$$@" --require-hashes --no-build-isolation --requirement $<
	@touch $@

$(READY): $(RUNTIME) requirements/dev.lock requirements/oldest-pip.lock
	@echo "installing requirements/dev.lock"
	@$(INSTALL) && \
	"$$@" --require-hashes --no-build-isolation --requirement requirements/dev.lock && \
	"$$@" --require-hashes --target $(VENV)/oldest-pip --requirement requirements/oldest-pip.lock
	@touch $@
