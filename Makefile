PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
DEMO_READY := $(VENV)/.demo-ready
WORKERS ?= 3
# Number of benchmark runs per library.
RUNS ?= 3
# Tests start many processes, each of which would compile the package again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: demo test test-all test-sample test-matrix test-quick test-volume chaos lint format types docs bench bench-quick lock clean

demo: $(DEMO_READY)  ## Run the demo on SQLite
	$(BIN)/python -m example_app.demo

test: $(READY)  ## Run the driver contract on every store, and the other fast tests once
	$(BIN)/python -m pytest -n $(WORKERS) -m "not slow and not volume and not alone and not repeated"

test-all: test  ## Also run slow tests, timing tests and the remaining store variants
	$(BIN)/python -m pytest -n $(WORKERS) -m "(slow or repeated) and not volume and not alone"
	$(BIN)/python -m pytest -m "alone and not volume"

test-sample: $(READY)  ## Run a sample of each file's slow tests; JOBS_TEST_ROTATION selects which
	$(BIN)/python -m pytest -n $(WORKERS) --dist worksteal -m sampled

test-matrix: $(READY)  ## Test the wheel on other Pythons, libraries and servers; ROWS lists nox sessions
	$(BIN)/nox $(if $(ROWS),--sessions $(foreach row,$(ROWS),"$(row)"))

test-quick: $(READY)  ## Run tests that need no server or subprocess
	$(BIN)/python -m pytest -n $(WORKERS) -m "not slow and not volume and not alone and not repeated" tests/unit tests/testing example_app/tests

test-volume: $(READY)  ## Run high-volume tests (slow)
	$(BIN)/python -m pytest -m volume --timeout 1200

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

bench: $(READY)  ## Compare with peers on the shop workload and on empty jobs, RUNS times; about an hour on an idle machine
	$(BIN)/python -m benchmarks.shop --install --runs $(RUNS) --write benchmarks/RESULTS.md
	$(BIN)/python -m benchmarks.run --runs $(RUNS) --write benchmarks/RESULTS.md

bench-quick: $(READY)  ## Compare with the bare loop only
	$(BIN)/python -m benchmarks.run --quick --runs 1 --only flask_jobs --only "bare loop"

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
	rm -rf $(VENV) .venv-bench .nox docs/_build .mypy_cache .pytest_cache .ruff_cache .hypothesis
