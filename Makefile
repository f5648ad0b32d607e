# Every target sets up what it needs and may be called again at any time.
.PHONY: help run test test-frameworks test-system test-fast test-lowest test-lowest-short test-newest test-oldest
.PHONY: lint lint-elsewhere bench bench-science monitoring pictures charts docs release cluster cluster-down clean cluster-programs system-programs
.PHONY: demo demo-down demo-programs
.NOTPARALLEL:
.DEFAULT_GOAL := help

PY := .venv/bin/python
PARALLEL := -n auto --maxprocesses 6 --dist worksteal
SUDO := $(shell [ "$$(id -u)" = 0 ] || echo sudo -E)
export OMP_NUM_THREADS := 1
export OPENBLAS_NUM_THREADS := 1
export MKL_NUM_THREADS := 1
# Thousands of processes are started: each module is compiled once, and not by each of them.
export PYTHONDONTWRITEBYTECODE :=

help:  ## this list
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 20

SETUP := hack/setup pyproject.toml constraints.txt

.venv/.run: $(SETUP)
	@hack/setup run

.venv/.test: $(SETUP) operator/pyproject.toml
	@hack/setup test

.venv/.frameworks: $(SETUP) operator/pyproject.toml hack/flower.txt hack/trl.txt
	@hack/setup frameworks

# The demo takes variables only from the command line. A KUBECONFIG in the environment may be a production cluster.
given = $(filter command,$(origin $(1)))
quoted = '$(subst ','\'',$(value $(1)))'
DEMO_OPTIONS = $(foreach name,NAME KUBECONFIG REGISTRY LOGIN PLAIN_HTTP,$(if $(call given,$(name)),--$(name)=$(call quoted,$(name))))
DEMO = $(SUDO) env PATH="$$PATH" PYTHONPATH=hack/cluster $(PY) -m umbel_demo

# These three need root. They come first among a target's prerequisites, so that they ask before anything is changed.
cluster-programs:
	@hack/setup-system cluster

demo-programs:
	@hack/setup-system $(if $(call given,KUBECONFIG)$(call given,REGISTRY),demo-images,demo)

system-programs:
	@hack/setup-system tests

run: .venv/.run  ## set up, then ten silos train on handwritten digits over mutual TLS
	.venv/bin/umbel run examples/digits/job.yaml

test: lint  ## lint, types, layers, unit tests and a few whole jobs; needs no root and no torch
	$(PY) -m pytest --tier basic $(PARALLEL)

test-frameworks: .venv/.frameworks  ## torch and the other frameworks, and the other whole jobs; no root, but 7 GB
	$(PY) -m pytest --tier frameworks -n $(or $(UMBEL_TEST_WORKERS),3) --dist worksteal --durations=25

test-system: system-programs .venv/.frameworks  ## Kubernetes, Slurm, Prometheus, C; needs root, and asks before it installs them
	hack/tests $(PASSES)

test-fast: .venv/.test  ## the inner loop: the tests of `make test` that start no processes
	$(PY) -m pytest --tier basic $(PARALLEL) -m "not process"

test-lowest:  ## the tests of `make test` with the lowest declared versions; TESTS=... selects some
	@hack/setup lowest
	build/lowest/bin/python -m pytest --tier basic $(PARALLEL) -m "not pinned" $(TESTS)

test-lowest-short: TESTS := tests/unit/cli tests/unit/manifest tests/unit/tables tests/wire tests/process tests/examples
test-lowest-short: test-lowest  ## the part of it that CI runs: the command line, the formats and a few whole jobs

test-newest:  ## the tests of `make test` with the newest dependencies, on the newest Python that is installed
	@hack/setup newest
	build/newest/bin/python -m pytest --tier basic $(PARALLEL) -m "not pinned" $(TESTS)

test-oldest: system-programs .venv/.frameworks  ## the tests of the API on the oldest supported Kubernetes, which is built first
	UMBEL_KUBERNETES=oldest $(PY) -m pytest tests/api

lint: .venv/.test  ## ruff, mypy --strict, import-linter
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/mypy
	.venv/bin/lint-imports

NEWEST_PYTHON := 3.14

lint-elsewhere: .venv/.test  ## mypy as on the newest Python and on macOS, neither of which has to be here
	@hack/setup elsewhere $(NEWEST_PYTHON)
	.venv/bin/mypy --python-version $(NEWEST_PYTHON) --platform darwin --python-executable build/elsewhere/bin/python

bench: .venv/.frameworks  ## speed and memory of rounds, devices and simulations, as docs/reference/performance.md explains
	$(PY) benchmarks/rounds.py
	$(PY) benchmarks/rounds.py --http --only 4x100
	$(PY) benchmarks/lines.py --int8
	$(PY) benchmarks/devices.py --restart
	$(PY) benchmarks/virtual.py
	$(PY) benchmarks/overheads.py
	$(PY) benchmarks/analytics.py
	$(PY) benchmarks/masks.py
	$(PY) benchmarks/adapters.py
	$(PY) benchmarks/scripts.py
	$(PY) benchmarks/second_device.py
	$(PY) benchmarks/segmentation.py
	$(PY) benchmarks/dp_sgd.py
	$(PY) benchmarks/slow_links.py
	$(PY) benchmarks/entrance.py
	$(PY) benchmarks/against_peers/versus.py

bench-science: .venv/.frameworks  ## published results of federated learning, tried again in simulations
	$(PY) benchmarks/science/run.py

monitoring: .venv/.test  ## write the Grafana dashboards and the alerts that the chart ships
	cd monitoring && ../$(PY) -m umbel_monitoring

pictures: system-programs .venv/.test  ## draw the previews of the dashboards, from a job that the tests play
	cd tests && ../$(PY) -m monitoring.draw ../docs/pictures

charts: .venv/.test  ## write what of the charts follows from their schemas, crds/ and monitoring/
	$(PY) hack/chartdoc.py

docs: .venv/.test  ## build the manual into build/site; UMBEL_SOURCE_URL says where a forge shows the sources
	NO_MKDOCS_2_WARNING=1 $(PY) -m mkdocs build

release: .venv/.run  ## wheels into dist/, images and charts into REGISTRY=registry.example.org/fl
	$(PY) hack/release.py "$(REGISTRY)" $(OPTIONS)

demo: demo-programs .venv/.test  ## a hub, three silos, two jobs and Prometheus (root; KUBECONFIG=… REGISTRY=… for your cluster)
	@$(DEMO) up runs/demo $(DEMO_OPTIONS)

demo-down: .venv/.test  ## remove the demo (with the same KUBECONFIG=…, if it had one)
	@$(DEMO) down runs/demo $(DEMO_OPTIONS)

cluster: cluster-programs .venv/.test  ## a real Kubernetes with a registry, on this machine (root; NAME=b for a second one)
	cd hack/cluster && $(SUDO) ../../$(PY) -m umbel_cluster up $(or $(NAME),dev)

cluster-down:  ## remove every trace of it
	cd hack/cluster && $(SUDO) ../../$(PY) -m umbel_cluster down $(or $(NAME),dev)

clean:  ## remove the virtual environment and what runs left here
	rm -rf .venv build runs .pytest_cache .mypy_cache .ruff_cache .hypothesis
