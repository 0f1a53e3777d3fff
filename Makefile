PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
DEMO_READY := $(VENV)/.demo-ready
WORKERS ?= 3
# How often each contender of the benchmarks is measured.
RUNS ?= 3
# Tests start many processes, each of which would compile the package again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: demo test test-all test-sample test-matrix test-quick test-volume chaos lint format types docs bench bench-quick lock clean

demo: $(DEMO_READY)  ## The main job at work, on SQLite
	$(BIN)/python -m example_app.demo

test: $(READY)  ## The driver contract on every store, and every other quick test once
	$(BIN)/python -m pytest -n $(WORKERS) -m "not slow and not volume and not alone and not repeated"

test-all: test  ## Also those that take many seconds, measure time, or repeat a test on another store
	$(BIN)/python -m pytest -n $(WORKERS) -m "(slow or repeated) and not volume and not alone"
	$(BIN)/python -m pytest -m "alone and not volume"

test-sample: $(READY)  ## Some slow tests of each file; JOBS_TEST_ROTATION selects which
	$(BIN)/python -m pytest -n $(WORKERS) --dist worksteal -m sampled

test-matrix: $(READY)  ## The built wheel on other Pythons, libraries and servers; ROWS selects some
	$(BIN)/nox $(if $(ROWS),--sessions $(foreach row,$(ROWS),"$(row)"))

test-quick: $(READY)  ## Without a server or a process of its own
	$(BIN)/python -m pytest -n $(WORKERS) -m "not slow and not volume and not alone and not repeated" tests/unit tests/testing example_app/tests

test-volume: $(READY)  ## Large amounts of data and of processes; takes long
	$(BIN)/python -m pytest -m volume --timeout 1200

chaos: $(READY)  ## Faults at random under load, on each store in turn; CHAOS_SECONDS each, CHAOS_SEED repeats one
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

bench: $(READY)  ## Compare with peers on the shop workload and on empty jobs, RUNS times; about 50 minutes on an idle machine
	$(BIN)/python -m benchmarks.shop --install --runs $(RUNS) --write benchmarks/RESULTS.md
	$(BIN)/python -m benchmarks.run --runs $(RUNS) --write benchmarks/RESULTS.md

bench-quick: $(READY)  ## Beside the bare loop only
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

lock: $(READY)  ## Renew requirements-dev.lock
	$(BIN)/python -m pip install --quiet pip-tools
	$(BIN)/pip-compile --quiet --strip-extras --no-emit-index-url --no-emit-trusted-host --no-emit-find-links --no-header --extra dev --output-file requirements-dev.lock pyproject.toml

clean:
	rm -rf $(VENV) .venv-bench .nox docs/_build .mypy_cache .pytest_cache .ruff_cache .hypothesis
