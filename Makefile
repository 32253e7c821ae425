# Start with `make run` or `make test`. Both create the virtual environment, and need only python3 and make.
# This file must work with GNU make 3.81 and the BSD tools, as on macOS, whose own python3 is too old for kvnode.
PYTHON ?= $(shell for each in python3 python3.15 python3.14 python3.13 python3.12 python3.11; do \
  $$each -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && echo $$each && exit; done; echo python3)
VENV := .venv
BIN := $(VENV)/bin
RUNTIME := $(VENV)/.runtime
READY := $(VENV)/.ready
LINKED := $(VENV)/.linked
BUILT := $(VENV)/.built
WHEEL := $(VENV)/wheel
SOURCE = $(shell find kvnode kvclient -name '*.py' -o -name '*.lua' -o -path '*/static/*' -o -path '*/templates/*')
PIP := $(BIN)/python -m pip --quiet --disable-pip-version-check
PROGRAMS := $(VENV)/programs
NODE_LIBRARIES := $(if $(shell command -v npm 2>/dev/null),$(PROGRAMS)/.node)
LIBRARIES := $(PROGRAMS)/.python $(PROGRAMS)-queues/.python $(PROGRAMS)-arq/.python $(PROGRAMS)-celery56/.python \
  $(PROGRAMS)-huey36/.python $(NODE_LIBRARIES)
REDIS_SERVERS := $(if $(shell command -v micromamba 2>/dev/null),$(VENV)/redis-7.4/.done $(VENV)/redis-8.8/.done)
PYTEST := $(BIN)/pytest -rfEs
# With psutil installed, `-n auto` would count physical cores, including those that this process may not use.
CPUS = $$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
PARALLEL = -n $(CPUS) --maxprocesses 8 --dist worksteal
# A test with real processes mostly waits, so two of them share a core.
CLUSTERS = -n $$((2 * $(CPUS))) --maxprocesses 16 --maxschedchunk 1
LINK_UNLESS_BUILT = $(MAKE) --no-print-directory --question $(BUILT) 2>/dev/null || $(MAKE) --silent $(LINKED)
LOCKED = $(PYTHON) -c 'import fcntl, os, sys; lock = os.open("Makefile", os.O_RDONLY); fcntl.flock(lock, fcntl.LOCK_EX); \
  os.set_inheritable(lock, True); os.execvp("sh", ["sh", "-c", sys.argv[1]])'

# The tests start thousands of processes. Without cached bytecode, each would have to compile the source again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help run example-celery build wheel lint types types-macos sim torture costs bench lock clean programs libraries
.PHONY: test test-unit test-smoke test-crash test-compiled test-system test-integrations test-timing coverage docs
.PHONY: test-tools test-fault-matrix test-programs test-mutants check-mutants test-root test-sample test-costs test-all
.PHONY: test-long test-machines test-deferred deferred-list redis-servers soak
.DEFAULT_GOAL := help

help:            ## list the targets
	@awk -F ':.*##' '/^[a-z-]+:.*##/ { printf "%-19s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# An interrupted run may have left half of pip. The other packages stay, because the environment may be the user's own.
$(BIN)/pip:
	@echo "Creating a virtual environment in $(VENV)." 1>&2
	@$(PYTHON) -c 'import sys; sys.version_info >= (3, 11) or sys.exit("kvnode needs Python 3.11 or newer. Install it (macOS: brew install python), or name it: make PYTHON=/path/to/python")'
	@rm -rf $(VENV)/lib/python*/site-packages/pip $(VENV)/lib/python*/site-packages/pip-*.dist-info
	@$(PYTHON) -m venv $(VENV)

# --no-compile speeds up the installation. Python compiles each module on first import instead.
$(RUNTIME): requirements-run.lock | $(BIN)/pip
	@echo "Installing the packages that a node needs." 1>&2
	@$(PIP) install --no-compile --require-hashes -r $< 1>&2
	@touch $@

$(READY): requirements.lock | $(RUNTIME)
	@echo "Installing the test tools." 1>&2
	@$(PIP) install --no-compile --require-hashes -r $< 1>&2
	@touch $@

# Editable install: the commands in $(BIN) run the source directly until a build replaces them.
$(LINKED): $(RUNTIME) pyproject.toml
	@echo "Linking kvnode and kvclient into $(BIN), as pure Python." 1>&2
	@rm -f $(BUILT)
	@KVNODE_PURE=1 $(PIP) install --no-deps --no-build-isolation --editable . 1>&2
	@touch $@

# Build a wheel as `pip install .` would, but with the locked versions, and fail if it cannot be compiled.
$(WHEEL)/.done: $(RUNTIME) requirements.lock pyproject.toml setup.py $(SOURCE)
	@echo "Compiling kvnode. This takes a few minutes." 1>&2
	@rm -rf build $(WHEEL)
	@sed -e '/^ /d' -e 's/ *\\$$//' requirements.lock > $(VENV)/constraints.txt
	@KVNODE_PURE=never PIP_CONSTRAINT=$(VENV)/constraints.txt PIP_BUILD_CONSTRAINT=$(VENV)/constraints.txt \
	  $(PIP) wheel --no-deps --wheel-dir $(WHEEL) . 1>&2
	@touch $@

$(BUILT): $(WHEEL)/.done
	@rm -f $(LINKED)
	@$(PIP) install --no-deps --force-reinstall $(WHEEL)/*.whl 1>&2
	@touch $@

# Third-party libraries used by tests. They get their own environment, because their dependencies conflict with ours.
define INSTALL_LIBRARIES
@test -x $(@D)/bin/python || $(BIN)/python -m venv $(@D)
@$(@D)/bin/python -m pip --quiet --disable-pip-version-check install --no-compile --no-deps -r $< 1>&2
@$(@D)/bin/python -m pip --disable-pip-version-check check 1>&2
@touch $@
endef

$(PROGRAMS)/.python: tests/programs/requirements.txt | $(BIN)/pip
	$(INSTALL_LIBRARIES)

$(PROGRAMS)-%/.python: tests/programs/requirements-%.txt | $(BIN)/pip
	$(INSTALL_LIBRARIES)

$(VENV)/example-celery/.python: examples/celery/requirements.txt | $(BIN)/pip
	$(INSTALL_LIBRARIES)

$(VENV)/docs/.python: docs/requirements.txt | $(BIN)/pip
	$(INSTALL_LIBRARIES)

# Node.js resolves packages relative to the importing file, so node_modules is linked into tests/programs.
$(PROGRAMS)/.node: tests/programs/package.json | $(PROGRAMS)/.python
	@cp $< $(PROGRAMS)
	@npm install --prefix $(PROGRAMS) --no-package-lock --no-audit --no-fund --loglevel=error 1>&2
	@ln -sfn ../../$(PROGRAMS)/node_modules tests/programs/node_modules
	@touch $@

$(VENV)/redis-%/.done: | $(BIN)/pip
	@echo "Installing Redis $* from conda-forge." 1>&2
	@rm -rf $(@D)
	@micromamba create --quiet --yes --prefix "$(abspath $(@D))" --override-channels --channel conda-forge redis-server=$*
	@touch $@

# The lock keeps a second `make run` from installing at the same time.
run:             ## start three local nodes, their live page and a client shell; exiting the shell stops them
	@$(LOCKED) '$(LINK_UNLESS_BUILT)'
	@echo "Starting three nodes." 1>&2
	@$(BIN)/kvnode cluster --shell --http "$${KVNODE_HTTP:-:8080}"

example-celery: $(VENV)/example-celery/.python  ## run Celery on three local nodes and kill the leader
	@$(LINK_UNLESS_BUILT)
	@PYTHONPATH="$$(cd ./$(<D)/lib/python*/site-packages && pwd)" $(BIN)/python examples/celery/demo.py

build: $(BUILT)  ## compile the hot path with mypyc; `make run` and tests with real nodes then use that build

wheel: $(WHEEL)/.done  ## build a compiled wheel in dist/, to copy to the servers
	@mkdir -p dist
	@cp $(WHEEL)/*.whl dist
	@echo "Built dist/$$(basename $(WHEEL)/*.whl)"

docs: $(VENV)/docs/.python  ## build the manual in build/manual; fails on a broken link
	$(<D)/bin/mkdocs build --strict

# tests/support/suites.py assigns each test to a suite. The paths here only save the time of collecting other tests.
DETERMINISTIC := --suite deterministic tests/careless tests/costs tests/crash tests/raft tests/simulation tests/unit
SMOKE := tests/cluster/test_acceptance.py tests/cluster/test_crash_replay.py tests/crash/test_wal_replay.py

# mypy and the smoke tests run beside the unit tests. Their output is held back, so that the three do not mix.
test: $(READY)   ## lint, types, most deterministic tests and the smoke tests; needs no compiler
	@$(MAKE) --no-print-directory lint
	@$(MAKE) --no-print-directory --jobs=3 --keep-going test-unit logged-types logged-test-smoke; \
	  status=$$?; cat $(VENV)/types.log $(VENV)/test-smoke.log; exit $$status
	@echo "Passed. tests/README.md describes the longer suites."

logged-%:
	@$(MAKE) --no-print-directory $* > $(VENV)/$*.log 2>&1

lint: $(READY)   ## ruff, and the import rules in .importlinter
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-cache --no-logo

types: $(READY)  ## mypy --strict
	$(BIN)/mypy --platform linux

types-macos: $(READY)  ## mypy with the standard library of macOS
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin -p kvnode -p kvclient

test-unit: $(READY)  ## most deterministic tests: modules, Raft scenarios, power failures and the simulator
	PYTHONHASHSEED=0 $(PYTEST) $(PARALLEL) -m "not deferred" $(DETERMINISTIC)

test-deferred: $(READY)  ## the slower deterministic tests, which `make test` omits
	PYTHONHASHSEED=0 $(PYTEST) $(PARALLEL) -m deferred $(DETERMINISTIC)

MEASUREMENTS := .test-runs/measurements
# A failed test (exit code 1) is still measured. An outdated list fails a test, and this target must repair that.
deferred-list: $(READY)  ## measure the deterministic tests, and choose those that `make test` omits; needs Python 3.12 or newer
	rm -rf $(MEASUREMENTS)
	PYTHONHASHSEED=0 $(PYTEST) $(PARALLEL) -p tests.deferral.plugin --measurements=$(MEASUREMENTS) $(DETERMINISTIC) \
	  || test $$? = 1
	$(BIN)/python -m tests.deferral $(MEASUREMENTS)

test-smoke: $(READY)  ## kill and restart real nodes
	$(PYTEST) --suite smoke -m "not slow" $(SMOKE)

test-crash: $(READY)  ## all crash and log replay tests, in full: SIGKILL, power loss and torn writes
	$(PYTEST) --full -n 2 --dist loadfile tests/crash tests/cluster/test_crash_replay.py tests/faults/test_crashes.py

test-compiled: $(BUILT) $(READY) $(REDIS_SERVERS)  ## the smoke tests, the simulator and the comparison with Redis on the compiled build
	$(PYTEST) --suite smoke --suite system -m "not slow" $(SMOKE) tests/simulation/test_compiled.py tests/differential

test-system: $(BUILT) $(READY) $(REDIS_SERVERS)  ## the deterministic tests in full, then real processes, sockets and threads
	$(PYTEST) --full $(PARALLEL) $(DETERMINISTIC)
	$(PYTEST) $(CLUSTERS) --suite smoke --suite system -m "not (slow or alone)"

test-integrations: $(BUILT) $(READY) $(LIBRARIES) $(REDIS_SERVERS)  ## third-party libraries, proxies, monitoring, a browser and migration
	$(PYTEST) --full $(CLUSTERS) --suite integrations -m "not alone"
	$(PYTEST) --full --suite integrations -m alone

test-timing: $(BUILT) $(READY) $(LIBRARIES)  ## assertions on elapsed times and rates; needs an idle machine
	$(PYTEST) --full --suite timing

test-tools: $(BUILT) $(READY)  ## the checkers, the proxy, the mutant runner and the benchmark tools
	$(PYTEST) --full --suite tools

test-fault-matrix: $(BUILT) $(READY)  ## every row of the fault matrix, in its full form
	$(PYTEST) --full $(CLUSTERS) -m "not (timing or alone)" tests/fault_matrix tests/faults/test_io_errors.py
	$(PYTEST) --full -m "timing or alone" tests/fault_matrix tests/faults/test_io_errors.py

# One file's guests keep two cores busy, so the files run in turn. MACHINES="-m slow" runs the tests that this omits.
MACHINES ?= -m "not slow"
test-machines: $(READY)  ## the manual, power failures and Docker on emulated machines; needs root and QEMU
	$(PYTEST) --suite machines $(MACHINES) tests/machines

test-mutants: $(READY)  ## add each mutant's bug to a copy of the source and check that a test fails
	$(BIN)/python -m tests.mutants --all

check-mutants: $(READY)  ## check that every mutant still applies
	$(BIN)/python -m tests.mutants --check

test-all: $(READY) $(REDIS_SERVERS)  ## every scenario; resumes at the same commit; required before a release; options: ALL=--help
	@$(BIN)/python -m tests.runner $(ALL)

test-long: $(READY) $(REDIS_SERVERS)  ## many repetitions, all mutants and the tests of the test tools; required once per release
	@$(BIN)/python -m tests.runner --long $(ALL)

COVERAGE ?= $(PARALLEL) $(DETERMINISTIC)
coverage: $(READY)  ## measure the coverage of the deterministic tests, or of COVERAGE=PATH, and write htmlcov/
	$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest $(COVERAGE)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report --skip-covered
	$(BIN)/coverage html

test-root: $(BUILT) $(READY)  ## the system tests that only root can run
	$(PYTEST) -n 2 --maxschedchunk 1 --suite system -m "root and not slow"

test-sample: $(BUILT) $(READY)  ## a sample of the longer suites, chosen by commit hash; options: SAMPLE=--help
	$(BIN)/python -m tests.sample $(SAMPLE)

libraries: $(LIBRARIES)  ## install the third-party libraries of test-programs

redis-servers: $(REDIS_SERVERS)  ## install Redis 7.4 and 8.8, with which the tests compare kvnode; needs micromamba
	@test -n "$^" || { echo "micromamba is not installed. tests/README.md lists the alternative." 1>&2; exit 1; }

programs: test-programs  ## the same as test-programs

test-programs: $(BUILT) $(READY) $(LIBRARIES)  ## the part of test-integrations that runs third-party libraries
	$(PYTEST) tests/programs

SEED ?= 1
RUNS ?= 1000
sim: $(READY)    ## simulated clusters under faults: make sim SEED=1 RUNS=1000
	$(BIN)/python -m tests.simulation --seed $(SEED) --runs $(RUNS)

torture: $(BUILT) $(READY)  ## real clusters under faults: make torture MINUTES=10 SEED=1
	$(BIN)/python -m tests.torture --minutes $(or $(MINUTES),10) --seed $(SEED)

soak: $(BUILT) $(READY) $(PROGRAMS)-queues/.python $(NODE_LIBRARIES)  ## check that memory, disk and open files stay level under load: make soak MINUTES=120
	$(BIN)/python -m tests.soak --minutes $(or $(MINUTES),120)

test-costs: $(BUILT) $(READY) $(NODE_LIBRARIES)  ## check the budgets of CPU instructions; options: COSTS=--help
	$(BIN)/python -m tests.costs.virtual $(COSTS)

costs: test-costs  ## the same, then count the instructions of a whole process
	$(BIN)/python -m tests.costs.instructions

bench: $(BUILT) $(READY) $(PROGRAMS)-queues/.python $(NODE_LIBRARIES)  ## benchmark against Valkey, Redis, etcd and PySyncObj for docs/reference/BENCHMARKS.md (up to two hours)
	$(BIN)/python -m benchmarks $(BENCH)

lock: $(READY)   ## regenerate the lock files from pyproject.toml for all supported Python versions
	@$(PIP) install uv
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.11 --extra dev --generate-hashes --no-header \
	  --output-file requirements.lock pyproject.toml
	@rm -f requirements-run.lock
	echo setuptools | $(BIN)/uv pip compile --quiet --universal --python-version 3.11 --generate-hashes --no-header \
	  --no-annotate --constraint requirements.lock --output-file requirements-run.lock pyproject.toml -

clean:           ## remove the virtual environment, build output and caches; keep data/
	rm -rf $(VENV) .pytest_cache .mypy_cache .ruff_cache .hypothesis build dist *.egg-info tests/programs/node_modules
