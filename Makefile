PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
DEMO_READY := $(VENV)/.demo-ready
PYTEST := $(BIN)/python -m pytest
# The tests that `test` and `test-system` divide between them.
ROUTINE := not slow and not repeated and not alone and not volume
QUICK := $(if $(TESTS),not slow and not alone and not volume,not (system or extended) and $(ROUTINE))
# pytest exits with 5 if it selects no test, and most paths have no timing or load test.
ALLOW_NONE := || [ $$? = 5 ]
WORKERS ?= 3
# Number of benchmark runs per library.
RUNS ?= 3
# Tests start many processes, each of which would compile the package again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: demo test test-system test-all coverage test-matrix chaos lint format types docs bench bench-quick bench-count lock clean

demo: $(DEMO_READY)  ## Run the demo on SQLite
	$(BIN)/python -m example_app.demo

test: $(READY)  ## Run the fast tests, and the driver contract once per store; TESTS=path runs all but the slow tests there
	$(PYTEST) -n $(WORKERS) -m "$(QUICK)" $(TESTS)

test-system: $(READY)  ## Run the tests that start processes or inject faults, the contract variants and the extended cases
	$(PYTEST) -n $(WORKERS) -m "(system or extended) and $(ROUTINE)" $(TESTS)

test-all: $(READY) $(if $(filter 1,$(SAMPLE)),test)  ## Run every test, or all in TESTS; SAMPLE=1 only samples the slow ones, VOLUME=1 adds load tests
ifeq ($(SAMPLE),1)
# One run for the system tests and the sample: it collects once, and system tests use the cores while slow tests wait.
	$(PYTEST) -n $(WORKERS) --dist worksteal -m "(system and $(ROUTINE)) or sampled" $(TESTS) $(ALLOW_NONE)
else
	$(PYTEST) -n $(WORKERS) --dist worksteal -m "not alone and not volume" $(TESTS)
	$(PYTEST) -m "alone and not volume" $(TESTS) $(ALLOW_NONE)
endif
ifeq ($(VOLUME),1)
	$(PYTEST) -m volume --timeout 1200 $(TESTS) $(ALLOW_NONE)
endif

coverage: $(READY)  ## Measure the branch coverage of `make test`, or of TESTS, including subprocesses
	$(BIN)/coverage erase
	-$(BIN)/coverage run -m pytest -n $(WORKERS) -m "$(QUICK)" $(TESTS)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report

test-matrix: $(READY)  ## Test the wheel on other Pythons, libraries and servers; ROWS lists nox sessions, APP_ONLY=1 skips their suites
	$(BIN)/nox $(if $(ROWS),--sessions $(foreach row,$(ROWS),"$(row)")) $(if $(filter 1,$(APP_ONLY)),-- --app-only)

chaos: $(READY)  ## Inject random faults under load for CHAOS_SECONDS per store; CHAOS_SEED repeats a run
	CHAOS_SECONDS=$${CHAOS_SECONDS:-120} $(BIN)/python -m tests.chaos

lint: $(READY)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports
	$(BIN)/codespell

format: $(READY)
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

types: $(READY)
	$(BIN)/mypy

docs: $(READY)
	$(BIN)/sphinx-build -W --keep-going -b html docs docs/_build/html

bench: $(READY)  ## Compare with peers on the shop workload, RUNS times; about an hour on an idle machine
	$(BIN)/python -m benchmarks.shop --install --runs $(RUNS) --write benchmarks/RESULTS.md

bench-quick: $(READY)  ## Compare with the same work without a queue
	$(BIN)/python -m benchmarks.shop --runs 1 --section throughput --only flask_jobs --only "no queue"

bench-count: $(READY)  ## Count instructions and round trips, and fail on a rise above 1 %; OPTIONS=--help lists the options
	$(BIN)/python -m benchmarks.count --install $(OPTIONS)

$(DEMO_READY): requirements-dev.lock pyproject.toml
	@echo "Installing flask_jobs and Flask-SQLAlchemy into $(VENV)."
	@$(PYTHON) -m venv $(VENV)
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile --constraint requirements-dev.lock --editable . flask-sqlalchemy
	@touch $(DEMO_READY)

$(READY): requirements-dev.lock pyproject.toml
	@echo "Installing what development needs into $(VENV). This happens once, and takes a minute or two."
	$(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --disable-pip-version-check --requirement requirements-dev.lock
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-deps --editable .
	@touch $(READY) $(DEMO_READY)

lock: $(READY)  ## Regenerate requirements-dev.lock
	$(BIN)/python -m pip install --quiet pip-tools
	$(BIN)/pip-compile --quiet --strip-extras --no-emit-index-url --no-emit-trusted-host --no-emit-find-links --no-header --extra dev --output-file requirements-dev.lock pyproject.toml

clean:
	rm -rf $(VENV) .venv-bench .nox docs/_build .mypy_cache .pytest_cache .ruff_cache .hypothesis .coverage htmlcov
