# Start with `make run` or `make test`. Both create the virtual environment, and need only python3 and make.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
LINKED := $(VENV)/.linked
BUILT := $(VENV)/.built
WHEEL := $(VENV)/wheel
PIP := $(BIN)/python -m pip --quiet --disable-pip-version-check
PROGRAMS := $(VENV)/programs
NODE_LIBRARIES := $(if $(shell command -v npm),$(PROGRAMS)/.node)
LIBRARIES := $(PROGRAMS)/.python $(PROGRAMS)-queues/.python $(PROGRAMS)-arq/.python $(NODE_LIBRARIES)
REPORTS := $(VENV)/reports
PYTEST = $(BIN)/pytest --junitxml=$(REPORTS)/$@.xml
SHOW_SKIPPED := $(BIN)/python -m tests.skipped
LINK_UNLESS_BUILT = $(MAKE) --no-print-directory --question $(BUILT) 2>/dev/null || $(MAKE) --silent $(LINKED)

# The tests start thousands of processes. Without cached bytecode, each would have to compile the source again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help run example-celery build lint types sim torture costs bench lock clean
.PHONY: test test-source test-unit test-cluster test-simulation test-serial test-crash test-root
.PHONY: test-all test-long test-fault-matrix test-programs test-mutants test-sample programs libraries
.DEFAULT_GOAL := help

help:            ## list the targets
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:[^#]*##/\t/' | expand -t 19

# --no-compile speeds up the installation. Python compiles each module on first import instead.
$(READY): requirements.lock pyproject.toml
	@test -x $(BIN)/pip || $(PYTHON) -m venv $(VENV)
	@$(PIP) install --no-compile --require-hashes -r requirements.lock 1>&2
	@touch $@

# Editable install: the commands in $(BIN) run the source directly until a build replaces them.
$(LINKED): $(READY)
	@rm -f $(BUILT)
	@KVNODE_PURE=1 $(PIP) install --no-deps --no-build-isolation --editable . 1>&2
	@touch $@

# Build and install a wheel as `pip install .` would, but with the locked versions. A test reuses the wheel.
$(BUILT): $(READY) setup.py $(shell find kvnode kvclient -name '*.py' -o -name '*.lua' -o -path '*/static/*')
	@echo "Building kvnode. With a C compiler, this takes 3 to 5 minutes." 1>&2
	@rm -rf build $(LINKED) $(WHEEL)
	@sed -e '/^ /d' -e 's/ *\\$$//' requirements.lock > $(VENV)/constraints.txt
	@PIP_CONSTRAINT=$(VENV)/constraints.txt PIP_BUILD_CONSTRAINT=$(VENV)/constraints.txt \
	  $(PIP) wheel --no-deps --wheel-dir $(WHEEL) . 1>&2
	@$(PIP) install --no-deps --force-reinstall $(WHEEL)/*.whl 1>&2
	@touch $@

# Third-party libraries used by tests. They get their own environment, because their dependencies conflict with ours.
define INSTALL_LIBRARIES
@test -x $(@D)/bin/python || $(BIN)/python -m venv $(@D)
@$(@D)/bin/python -m pip --quiet --disable-pip-version-check install --no-compile --no-deps -r $< 1>&2
@$(@D)/bin/python -m pip --disable-pip-version-check check 1>&2
@touch $@
endef

$(PROGRAMS)/.python: tests/programs/requirements.txt $(READY)
	$(INSTALL_LIBRARIES)

$(PROGRAMS)-%/.python: tests/programs/requirements-%.txt $(READY)
	$(INSTALL_LIBRARIES)

$(VENV)/example-celery/.python: examples/celery/requirements.txt $(READY)
	$(INSTALL_LIBRARIES)

# Node.js resolves packages relative to the importing file, so node_modules is linked into tests/programs.
$(PROGRAMS)/.node: tests/programs/package.json | $(PROGRAMS)/.python
	@cp $< $(PROGRAMS)
	@npm install --prefix $(PROGRAMS) --no-package-lock --no-audit --no-fund --loglevel=error 1>&2
	@ln -sfn ../../$(PROGRAMS)/node_modules tests/programs/node_modules
	@touch $@

run: $(READY)    ## start three local nodes, their live page and a client shell; exiting the shell stops them
	@$(LINK_UNLESS_BUILT)
	@$(BIN)/kvnode cluster --shell --http "$${KVNODE_HTTP:-:8080}"

example-celery: $(VENV)/example-celery/.python  ## run Celery on three local nodes and kill the leader
	@$(LINK_UNLESS_BUILT)
	@$(<D)/bin/python examples/celery/demo.py $(BIN)/kvnode

build: $(BUILT)  ## compile the hot path with mypyc; `make run` then uses the compiled build

# The build and the cluster tests take longest, so everything that needs no build runs in parallel with them.
test: $(READY)   ## lint, types, and the unit, cluster, simulation and serial tests
	@rm -rf $(REPORTS)
	@$(MAKE) --no-print-directory --jobs=2 test-cluster test-source
	@$(MAKE) --no-print-directory test-serial
	@$(SHOW_SKIPPED) $(REPORTS)/*.xml
	@echo "Passed. 'make test-all' adds the fault matrix, the long tests and all mutants."

test-source: $(READY)
	@for target in lint test-unit types test-simulation; do $(MAKE) --no-print-directory $$target || exit 1; done

lint: $(READY)   ## ruff
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

types: $(READY)  ## mypy --strict
	$(BIN)/mypy

# The unit tests import the source and need no build. The CLI's tests start nodes, so they run with the cluster tests.
UNIT := tests/checker tests/crash tests/mutants tests/raft \
  $(filter-out %/cli %/__pycache__,$(wildcard tests/unit/*))
SIMULATION := tests/simulation/test_simulation.py
MATRIX := $(filter-out %/test_rows.py,$(wildcard tests/fault_matrix/test_*.py))
WITHOUT_MATRIX := tests $(addprefix --ignore=,$(MATRIX))
CLUSTER := $(WITHOUT_MATRIX) $(addprefix --ignore=,$(UNIT) $(SIMULATION))
CRASH := tests/crash tests/cluster/test_crash_replay.py tests/faults/test_crashes.py

# Files run in name order, so that the client tests, which have short timeouts, finish before the cluster tests start.
test-unit: $(READY)  ## modules, Raft scenarios and simulated power failures
	nice -n 5 $(PYTEST) -n 2 --dist loadfile --no-loadscope-reorder $(UNIT) -m "not long"

# These tests spend half their time waiting for elections and timeouts, so three workers fit on two cores.
test-cluster: $(BUILT) $(PROGRAMS)/.python  ## real node processes
	$(PYTEST) -n 3 --dist loadfile $(CLUSTER) -m "not alone and not long"

test-simulation: $(READY)  ## 200 simulator seeds
	nice -n 19 $(PYTEST) $(SIMULATION) -m "not long"

test-serial: $(BUILT)  ## cluster tests that need an idle machine
	$(PYTEST) $(CLUSTER) -m "alone and not long"

test-crash: $(READY)  ## crashes and log replay: SIGKILL, power loss and torn writes
	$(PYTEST) -n 2 --dist loadfile $(CRASH)
	@$(SHOW_SKIPPED) $(REPORTS)/$@.xml

test-root: $(BUILT)  ## the tests that `make test` skips unless it runs as root
	$(PYTEST) $(WITHOUT_MATRIX) -m "root and not long"
	@$(SHOW_SKIPPED) $(REPORTS)/$@.xml

test-all: $(READY)  ## every test; required before a release
	@for target in test test-long test-programs test-fault-matrix test-mutants; do \
	  $(MAKE) --no-print-directory $$target || exit 1; done
	@$(SHOW_SKIPPED) $(REPORTS)/*.xml

test-long: $(BUILT)  ## tests marked `long`
	$(PYTEST) $(WITHOUT_MATRIX) --ignore=tests/programs -m long

libraries: $(LIBRARIES)  ## install the third-party libraries of test-programs

programs: test-programs  ## the same as test-programs

test-programs: $(BUILT) $(LIBRARIES)  ## third-party libraries during failovers
	$(PYTEST) -n $(if $(KVNODE_PROGRAMS_SERVER),0,2) tests/programs -m long

test-fault-matrix: $(BUILT)  ## every row of the fault matrix at full length
	KVNODE_TEST_MATRIX=full KVNODE_TEST_FSYNCS=50 $(PYTEST) tests/fault_matrix tests/faults/test_io_errors.py

test-mutants: $(READY)  ## remove each safety rule from a copy of the source and check that a test fails
	$(BIN)/python -m tests.mutants --all

test-sample: $(BUILT)  ## fault matrix cases, long tests and mutants, chosen by commit hash; options: SAMPLE=--help
	$(BIN)/python -m tests.sample $(SAMPLE)

SEED ?= 1
RUNS ?= 1000
sim: $(READY)    ## simulated clusters under faults: make sim SEED=1 RUNS=1000
	$(BIN)/python -m tests.simulation --seed $(SEED) --runs $(RUNS)

MINUTES ?= 10
torture: $(BUILT)  ## real clusters under faults: make torture MINUTES=10 SEED=1
	$(BIN)/python -m tests.torture --minutes $(MINUTES) --seed $(SEED)

costs: $(BUILT)  ## count CPU instructions per command with callgrind
	$(BIN)/python -m tests.costs.instructions

bench: $(BUILT) $(PROGRAMS)-queues/.python $(NODE_LIBRARIES)  ## benchmark against Valkey, Redis, etcd and PySyncObj for docs/BENCHMARKS.md (over an hour)
	$(BIN)/python -m benchmarks $(BENCH)

lock: $(READY)   ## regenerate requirements.lock from pyproject.toml for all supported Python versions
	@$(PIP) install uv
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.11 --extra dev --generate-hashes --no-header \
	  --output-file requirements.lock pyproject.toml

clean:           ## remove the virtual environment, build output and caches; keep data/
	rm -rf $(VENV) .pytest_cache .mypy_cache .ruff_cache .hypothesis build *.egg-info tests/programs/node_modules
