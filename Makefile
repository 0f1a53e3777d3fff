PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
# A target that depends on $(INSTALLED)/NAME gets the packages of the extra dev-NAME.
INSTALLED := $(VENV)/.installed
EXTRAS := $(addprefix $(INSTALLED)/,system coverage demo docs lint matrix test types)
PIP_INSTALL := $(BIN)/python -m pip install --disable-pip-version-check
LOCKED := --quiet --constraint requirements-dev.lock
PYTEST := $(BIN)/python -m pytest
NOT_RELEASE := not (release or alone or volume)
# The ignored folders have no quick tests. Collecting them takes time, and needs more packages.
QUICK := -m "not ci and $(NOT_RELEASE)" --ignore-glob="*/system" --ignore=tests/browser
SELECTION := $(if $(TESTS),-m "$(NOT_RELEASE)" $(TESTS),$(QUICK))
SELECTION_PACKAGES := $(INSTALLED)/$(if $(TESTS),system,test)
# pytest exits with 5 if it selects no test, and most paths have no timing or load test.
ALLOW_NONE := || [ $$? = 5 ]
WORKERS ?= 3
# Number of benchmark runs per library.
RUNS ?= 3
# Tests start many processes, each of which would compile the package again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: demo test test-system test-all coverage test-matrix chaos lint format types docs bench bench-quick bench-count install lock clean

demo: $(INSTALLED)/demo  ## Run the demo on SQLite
	$(BIN)/python -m example_app.demo

test: $(SELECTION_PACKAGES)  ## Run the quick tier; TESTS=path runs the quick and CI tiers there
	$(PYTEST) -n $(WORKERS) $(SELECTION)

test-system: $(INSTALLED)/system  ## Run the CI tier, without the quick tests
	$(PYTEST) -n $(WORKERS) --dist worksteal -m "ci and $(NOT_RELEASE)" $(TESTS)

test-all: $(INSTALLED)/system  ## Run all three tiers, or their tests in TESTS; VOLUME=1 adds load tests
	$(PYTEST) -n $(WORKERS) --dist worksteal -m "not alone and not volume" $(TESTS)
	$(PYTEST) -m "alone and not volume" $(TESTS) $(ALLOW_NONE)
ifeq ($(VOLUME),1)
	$(PYTEST) -m volume --timeout 1200 $(TESTS) $(ALLOW_NONE)
endif

coverage: $(INSTALLED)/coverage $(SELECTION_PACKAGES)  ## Measure the branch coverage of `make test`, or of TESTS, including subprocesses
	$(BIN)/coverage erase
	-$(BIN)/coverage run -m pytest -n $(WORKERS) $(SELECTION)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report

test-matrix: $(INSTALLED)/matrix  ## Test the wheel on other Pythons, libraries and servers; ROWS lists nox sessions, APP_ONLY=1 skips their suites
	$(BIN)/nox $(if $(ROWS),--sessions $(foreach row,$(ROWS),"$(row)")) $(if $(filter 1,$(APP_ONLY)),-- --app-only)

chaos: $(INSTALLED)/test  ## Inject random faults under load for CHAOS_SECONDS per store; CHAOS_SEED repeats a run
	CHAOS_SECONDS=$${CHAOS_SECONDS:-120} $(BIN)/python -m tests.chaos

lint: $(INSTALLED)/lint
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports
	$(BIN)/codespell

format: $(INSTALLED)/lint
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

types: $(INSTALLED)/types
	$(BIN)/mypy

# Without --write-all, a second build drops the index entries of unchanged pages from the search.
docs: $(INSTALLED)/docs
	$(BIN)/sphinx-build --write-all -W --keep-going -b html docs docs/_build/html

bench: $(INSTALLED)/test  ## Compare with peers on the shop workload, RUNS times; about an hour on an idle machine
	$(BIN)/python -m benchmarks.shop --install --runs $(RUNS) --write benchmarks/RESULTS.md

bench-quick: $(INSTALLED)/test  ## Compare with the same work without a queue
	$(BIN)/python -m benchmarks.shop --runs 1 --section throughput --only flask_jobs --only "no queue"

bench-count: $(INSTALLED)/test  ## Count instructions and traffic with the store, and fail on a rise; OPTIONS=--help lists the options
	$(BIN)/python -m benchmarks.count --install $(OPTIONS)

install: $(EXTRAS)  ## Install the packages of every target

$(INSTALLED):
	@$(PYTHON) -m venv $(VENV)
	@$(PIP_INSTALL) $(LOCKED) --only-binary uv uv 2> /dev/null || true
	@mkdir $@

# uv is several times faster, but does not exist for every platform and does not read pip's configuration.
$(EXTRAS): $(INSTALLED)/%: requirements-dev.lock pyproject.toml | $(INSTALLED)
	@echo "Installing the $* packages into $(VENV)."
	@$(BIN)/uv pip install --python $(BIN)/python $(LOCKED) --editable ".[dev-$*]" 2> /dev/null || \
		$(PIP_INSTALL) $(LOCKED) --no-compile --editable ".[dev-$*]"
	@touch $@

lock: | $(INSTALLED)  ## Regenerate requirements-dev.lock
	$(BIN)/uv pip compile --quiet --no-header --extra dev --output-file requirements-dev.lock pyproject.toml

clean:
	rm -rf $(VENV) .venv-bench .nox docs/_build .mypy_cache .pytest_cache .ruff_cache .hypothesis .coverage htmlcov
