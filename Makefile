# Every target sets up what it needs and may be called again at any time.
.PHONY: help run test-all test-frameworks test-system test-fast test-lowest test-lowest-short test-newest lint-quick
.PHONY: lint lint-elsewhere bench bench-outcomes bench-science monitoring pictures charts docs release cluster cluster-down clean cluster-programs system-programs
.PHONY: generate fuzz mutants demo demo-down demo-programs
.NOTPARALLEL:
.DEFAULT_GOAL := help

PY := .venv/bin/python
SUDO := $(shell [ "$$(id -u)" = 0 ] || echo sudo -E)
export OMP_NUM_THREADS := 1
export OPENBLAS_NUM_THREADS := 1
export MKL_NUM_THREADS := 1
# Thousands of processes are started: each module is compiled once, and not by each of them.
export PYTHONDONTWRITEBYTECODE :=

##@ Begin

help:  ## this list
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", gap, substr($$0, 5); gap = "\n" } \
	    /^[a-z-]+:.*## / { printf "  %-20s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

SETUP := hack/setup pyproject.toml constraints.txt

.venv/.run: $(SETUP)
	@hack/setup run

.venv/.test: $(SETUP) operator/pyproject.toml
	@hack/setup test

.venv/.frameworks: $(SETUP) operator/pyproject.toml hack/flower.txt hack/trl.txt hack/libraries.txt
	@hack/setup frameworks

.venv/.mutants: $(SETUP) operator/pyproject.toml
	@hack/setup mutants

# The demo takes variables only from the command line. A KUBECONFIG in the environment may be a production cluster.
given = $(filter command,$(origin $(1)))
quoted = '$(subst ','\'',$(value $(1)))'
DEMO_OPTIONS = $(foreach name,NAME KUBECONFIG REGISTRY LOGIN PLAIN_HTTP RELEASE,$(if $(call given,$(name)),--$(name)=$(call quoted,$(name))))
DEMO = $(if $(call given,RELEASE),,$(SUDO)) env PATH="$$PATH" PYTHONPATH=hack/cluster $(PY) -m umbel_demo

# These three need root. They come first among a target's prerequisites, so that they ask before anything is changed.
cluster-programs:
	@hack/setup-system cluster

demo-programs:
	@$(if $(call given,RELEASE),true,hack/setup-system $(if $(call given,KUBECONFIG)$(call given,REGISTRY),demo-images,demo))

system-programs:
	@hack/setup-system tests $(firstword $(MAKECMDGOALS))

run: .venv/.run  ## set up, then ten silos train on handwritten digits over mutual TLS
	.venv/bin/umbel run examples/digits/job.yaml

clean:  ## remove the virtual environment and what runs left here
	rm -rf .venv build runs .pytest_cache .mypy_cache .ruff_cache .hypothesis

##@ Test
# CONTRIBUTING.md says which parts to run after which change. TESTS=... passes more options to pytest.

SYSTEM := (api or cluster or slurm or system)
LIGHT := not frameworks and not $(SYSTEM) and (essential or not process)
WITH_TORCH := frameworks and not essential and not $(SYSTEM)
SLOW := tests/fuzz tests/neighbors tests/reference tests/wire tests/docs/test_study.py tests/examples/test_multicenter.py \
        $(addprefix tests/unit/,analytics faults frameworks secure_aggregation operator/promises simulation tables)
SMOKE := tests/examples tests/script tests/test_parts.py
ADAPTERS := tests/unit/frameworks tests/flower
INSTALL := tests/charts tests/cluster/test_entrance.py
PUBLISHING := tests/cluster/test_first_federation.py \
              tests/cluster/test_demo.py tests/cluster/test_release.py tests/cluster/test_release_with_docker.py
except = tests $(addprefix --ignore=,$(1))

# The parts. tests/test_parts.py checks that every test is in exactly one.
PART_quick      := $(call except,$(SLOW)) -m "$(LIGHT)"
PART_slow       := $(SLOW) -m "$(LIGHT)"
PART_smoke      := $(SMOKE) -m "frameworks and essential"
PART_released   := tests/released -m "not ($(LIGHT)) and not $(SYSTEM)"
PART_jobs       := $(call except,tests/released tests/journeys) -m "process and not essential and not frameworks and not $(SYSTEM)"
PART_torch      := $(call except,tests/released tests/journeys tests/gpu $(ADAPTERS)) -m "$(WITH_TORCH)"
PART_adapters   := $(ADAPTERS) -m "$(WITH_TORCH)"
PART_gpu        := tests/gpu -m frameworks
PART_api        := $(call except,tests/monitoring tests/journeys) -m "(api or system) and not slurm and not cluster"
PART_monitoring := tests/monitoring -m "api or system"
PART_slurm      := tests/agent tests/slurm -m "slurm and not cluster"
PART_cluster    := tests/cluster tests/slurm $(addprefix --ignore=,$(INSTALL) $(PUBLISHING)) -m cluster
PART_install    := $(INSTALL) -m cluster
PART_demo       := $(PUBLISHING) -m cluster
PART_agent      := tests/journeys -m "api and essential"
PART_journeys   := tests/journeys -m "process and not essential"
PART_pods       := tests/journeys -m "cluster and not frameworks"
PART_torch_pods := tests/journeys -m "cluster and frameworks"

IN_CI := test test-slow test-smoke test-released test-agent
FRAMEWORK_PARTS := test-jobs test-torch test-gpu test-adapters
SYSTEM_PARTS := test-api test-monitoring test-slurm test-journeys test-pods test-torch-pods \
                test-cluster test-install test-demo
VERSION_PARTS := test-versions test-oldest
.PHONY: $(IN_CI) $(FRAMEWORK_PARTS) $(SYSTEM_PARTS) $(VERSION_PARTS)

PYTEST = $(PY) -m pytest --durations=10 $(TESTS)
PARALLEL := -n auto --maxprocesses 6 --dist worksteal
# Tests of whole jobs often wait for other processes, so two workers would not keep two processors busy.
MORE_WORKERS := -n $(or $(UMBEL_TEST_WORKERS),3) --dist worksteal

test: lint-quick  ## ruff, the layers, the quick tests and a few whole jobs; needs no root and no torch
	$(PYTEST) $(PARALLEL) $(PART_quick)

test-all:  ## the linters, and each of the following parts; takes hours, and needs root
	@hack/make-each lint $(IN_CI) $(FRAMEWORK_PARTS) $(SYSTEM_PARTS) $(VERSION_PARTS)

##@ Parts of test-all

test-slow: .venv/.test  ## part: the NumPy reference, simulations, analyses, masks, injected faults and the protocol
	$(PYTEST) $(PARALLEL) $(PART_slow)

test-smoke: .venv/.frameworks  ## part: a few whole jobs with torch
	$(PYTEST) $(PARALLEL) $(PART_smoke)

test-released: .venv/.frameworks  ## part: the stored runs, names, servers and clients of earlier releases
	$(PYTEST) $(PARALLEL) $(PART_released)

test-agent: cluster-programs .venv/.test  ## part: one journey, of a script through a hub and agents with processes
	$(SUDO) $(PYTEST) $(PART_agent)

test-jobs: .venv/.frameworks  ## part: jobs in real processes, the transports, and the manual's commands
	$(PYTEST) $(MORE_WORKERS) $(PART_jobs)

test-torch: .venv/.frameworks  ## part: scripts, examples and DP-SGD with torch and the other frameworks
	$(PYTEST) $(MORE_WORKERS) $(PART_torch)

test-gpu: .venv/.frameworks  ## part: a dozen tiny jobs on this machine's accelerator, or else on its CPU
	$(PYTEST) $(PART_gpu)

test-adapters: .venv/.frameworks  ## part: `federate` for each framework, and Flower's apps
	$(PYTEST) $(PARALLEL) $(PART_adapters)

test-api: system-programs .venv/.frameworks  ## part: operator, agents and charts against an API server; proxies; C
	$(SUDO) $(PYTEST) $(MORE_WORKERS) $(PART_api)

# This part and those on real nodes have no workers, because their tests share fixtures that take minutes.
test-monitoring: system-programs .venv/.frameworks  ## part: alerts and dashboards, with a real Prometheus
	$(PYTEST) $(PART_monitoring)

test-slurm: system-programs .venv/.frameworks  ## part: silos on Slurm and Grid Engine
	$(SUDO) $(PYTEST) $(MORE_WORKERS) $(PART_slurm)

test-journeys: system-programs .venv/.frameworks  ## part: the other journeys without pods
	$(SUDO) $(PYTEST) $(PART_journeys)

test-pods: system-programs .venv/.frameworks  ## part: the journeys in pods that need no torch
	$(SUDO) $(PYTEST) $(PART_pods)

test-torch-pods: system-programs .venv/.frameworks  ## part: those with torch, and its template in every kind of silo
	$(SUDO) $(PYTEST) $(PART_torch_pods)

test-cluster: system-programs .venv/.frameworks  ## part: jobs in pods, on two real clusters
	$(SUDO) $(PYTEST) $(PART_cluster)

test-install: system-programs .venv/.frameworks  ## part: Helm on real nodes: install, upgrade, uninstall, the entrance
	$(SUDO) $(PYTEST) $(PART_install)

test-demo: system-programs .venv/.frameworks  ## part: the demo with the tutorial, `make release` and `umbel build`
	$(SUDO) $(PYTEST) $(PART_demo)

test-versions:  ## part: lint-elsewhere, test-lowest and test-newest
	@hack/make-each lint-elsewhere test-lowest test-newest

test-oldest: system-programs .venv/.frameworks  ## part: tests/api on the oldest supported Kubernetes
	UMBEL_KUBERNETES=oldest $(SUDO) $(PYTEST) $(MORE_WORKERS) tests/api

##@ Other selections of tests, and the linters

test-frameworks:  ## the parts from test-smoke to test-adapters; no root, but 7 GB
	@hack/make-each test-smoke test-released $(FRAMEWORK_PARTS)

# Release 0.4.0 let PASSES choose among these.
PASS_rest := test-api test-slurm test-journeys
PASS_serial := test-monitoring
PASS_cluster := test-pods test-torch-pods test-cluster test-install test-demo
parts_of = $(or $(PASS_$(1)),$(error there is no pass "$(1)"; say cluster, serial or rest, or make a part's own target))

test-system:  ## the parts from test-api to test-demo; needs root, and asks before it installs programs
	@hack/make-each $(or $(foreach pass,$(PASSES),$(call parts_of,$(pass))),$(SYSTEM_PARTS))

test-fast: .venv/.test  ## the inner loop: the tests of `make test` that start no processes
	$(PYTEST) $(PARALLEL) $(call except,$(SLOW)) -m "$(LIGHT) and not process"

test-lowest:  ## the tests of test and test-slow with the lowest declared versions; TESTS=... selects some
	@hack/setup lowest
	build/lowest/bin/python -m pytest $(PARALLEL) -m "$(LIGHT) and not pinned" $(TESTS)

test-lowest-short: TESTS := tests/unit/cli tests/unit/manifest tests/unit/tables tests/wire tests/process tests/examples
test-lowest-short: test-lowest  ## a short form of it: the command line, the formats and a few whole jobs

test-newest:  ## the same tests with the newest dependencies, on the newest Python that is installed
	@hack/setup newest
	build/newest/bin/python -m pytest $(PARALLEL) -m "$(LIGHT) and not pinned" $(TESTS)

FUZZ_SECONDS ?= 120

fuzz: .venv/.test  ## new random input for each parser of another party's bytes, FUZZ_SECONDS=120 for each
	UMBEL_FUZZ_SECONDS=$(FUZZ_SECONDS) $(PYTEST) $(PARALLEL) --timeout=0 tests/fuzz

SAMPLE ?= 200
SEED ?= 0

mutants: .venv/.mutants  ## plant SAMPLE=200 faults where promises are decided, and list those that the quick tests miss
	$(PY) hack/mutants.py --sample $(SAMPLE) --seed $(SEED)

lint-quick: .venv/.test
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/lint-imports

lint: lint-quick  ## ruff, import-linter, mypy --strict
	.venv/bin/mypy

NEWEST_PYTHON := 3.14

lint-elsewhere: .venv/.test  ## mypy as on the newest Python and on macOS, neither of which has to be here
	@hack/setup elsewhere $(NEWEST_PYTHON)
	.venv/bin/mypy --python-version $(NEWEST_PYTHON) --platform darwin --python-executable build/elsewhere/bin/python

##@ Measure

bench: .venv/.frameworks  ## speed and memory of rounds, devices and simulations, as docs/reference/performance.md explains
	$(PY) benchmarks/rounds.py
	$(PY) benchmarks/rounds.py --http --only 4x100
	$(PY) benchmarks/lines.py --int8
	$(PY) benchmarks/devices.py --restart
	$(PY) benchmarks/virtual.py
	$(PY) benchmarks/weeks.py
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

bench-outcomes: .venv/.frameworks  ## the accuracy of each strategy, codec and mode with its defaults
	$(PY) benchmarks/outcomes/outcomes.py

bench-science: .venv/.frameworks  ## published results of federated learning, tried again in simulations
	$(PY) benchmarks/science/run.py

##@ Generate

generate: monitoring  ## write every generated file but the pictures
	hack/proto
	for script in crdgen jobdoc sitedoc algorithmdoc vectors maskvectors; do $(PY) hack/$$script.py --write || exit; done
	$(PY) hack/chartdoc.py

monitoring: .venv/.test  ## write the Grafana dashboards and the alerts that the chart ships
	cd monitoring && ../$(PY) -m umbel_monitoring

pictures: system-programs .venv/.test  ## draw the previews of the dashboards, from a job that the tests play
	cd tests && ../$(PY) -m monitoring.draw ../docs/pictures

charts: .venv/.test  ## write what of the charts follows from their schemas, crds/ and monitoring/
	$(PY) hack/chartdoc.py

docs: .venv/.test  ## build the manual into build/site; UMBEL_SOURCE_URL says where a forge shows the sources
	NO_MKDOCS_2_WARNING=1 $(PY) -m mkdocs build

##@ Release, and clusters

release: .venv/.run  ## wheels into dist/, images and charts into REGISTRY=registry.example.org/fl
	$(PY) hack/release.py "$(REGISTRY)" $(OPTIONS)

demo: demo-programs .venv/.test  ## a hub, three silos, two jobs and Prometheus (root; KUBECONFIG=… REGISTRY=… for your cluster)
	@$(DEMO) up runs/demo $(DEMO_OPTIONS)

demo-down: .venv/.test  ## remove the demo (with the same KUBECONFIG=… and RELEASE=…, if it had them)
	@$(DEMO) down runs/demo $(DEMO_OPTIONS)

cluster: cluster-programs .venv/.test  ## a real Kubernetes with a registry, on this machine (root; NAME=b for a second one)
	cd hack/cluster && $(SUDO) ../../$(PY) -m umbel_cluster up $(or $(NAME),dev)

cluster-down:  ## remove every trace of it
	cd hack/cluster && $(SUDO) ../../$(PY) -m umbel_cluster down $(or $(NAME),dev)
