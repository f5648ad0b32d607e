# Every target installs its own prerequisites, and is safe to run again.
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
# The tests start thousands of processes, so they need the bytecode cache.
export PYTHONDONTWRITEBYTECODE :=

##@ Get started

help:  ## list the targets
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", gap, substr($$0, 5); gap = "\n" } \
	    /^[a-z-]+:.*## / { printf "  %-20s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

SETUP := hack/setup .python-version pyproject.toml constraints.txt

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

run: .venv/.run  ## install Umbel, and train a digit classifier across ten local silos over mutual TLS
	.venv/bin/umbel run examples/digits/job.yaml

clean:  ## remove .venv, build output, runs and tool caches
	rm -rf .venv build runs .pytest_cache .mypy_cache .ruff_cache .hypothesis

##@ Test
# tests/README.md says which suites to run after which change. TESTS=... passes more options to pytest.

SYSTEM := (api or cluster or slurm or system)
LIGHT := not frameworks and not $(SYSTEM) and (essential or not process)
WITH_TORCH := frameworks and not essential and not $(SYSTEM)
SLOW := tests/fuzz tests/neighbors tests/reference tests/wire tests/docs/test_study.py tests/docs/test_validation.py \
        tests/examples/test_analysis.py tests/examples/test_multicenter.py tests/process/test_evaluation_failures.py \
        $(addprefix tests/unit/,analytics evaluation faults frameworks privacy secure_aggregation simulation tables) \
        $(addprefix tests/unit/operator/,agent/snapshots hub/test_properties.py invariants)
EXPERIMENTS := tests/reference/test_quality.py tests/unit/faults/test_weeks.py \
               tests/unit/simulation/test_outcomes.py tests/unit/simulation/test_science.py
SMOKE := tests/examples tests/script tests/test_suites.py tests/unit/privacy/test_one_unit.py
ADAPTERS := tests/unit/frameworks tests/flower
INSTALL := tests/charts tests/cluster/test_entrance.py
PUBLISHING := tests/cluster/test_first_federation.py tests/cluster/test_upgrade_page.py \
              tests/cluster/test_demo.py tests/cluster/test_release.py tests/cluster/test_release_with_docker.py
except = tests $(addprefix --ignore=,$(1))

# The suites. tests/test_suites.py checks that every test is in exactly one.
SUITE_quick      := $(call except,$(SLOW)) -m "$(LIGHT)"
SUITE_slow       := $(SLOW) $(addprefix --ignore=,$(EXPERIMENTS)) -m "$(LIGHT)"
SUITE_long       := $(EXPERIMENTS) -m "$(LIGHT)"
SUITE_smoke      := $(SMOKE) -m "frameworks and essential"
SUITE_released   := tests/released -m "not ($(LIGHT)) and not ($(WITH_TORCH)) and not $(SYSTEM)"
SUITE_jobs       := $(call except,tests/released tests/e2e) -m "process and not essential and not frameworks and not $(SYSTEM)"
SUITE_torch      := $(call except,tests/e2e tests/gpu $(ADAPTERS)) -m "$(WITH_TORCH)"
SUITE_adapters   := $(ADAPTERS) -m "$(WITH_TORCH)"
SUITE_gpu        := tests/gpu -m frameworks
SUITE_api        := $(call except,tests/monitoring tests/e2e tests/nodes) -m "(api or system) and not slurm and not cluster"
SUITE_nodes      := tests/nodes -m api
SUITE_monitoring := tests/monitoring -m "api or system"
SUITE_slurm      := tests/agent tests/slurm -m "slurm and not cluster"
SUITE_cluster    := tests/cluster tests/slurm $(addprefix --ignore=,$(INSTALL) $(PUBLISHING)) -m cluster
SUITE_install    := $(INSTALL) -m cluster
SUITE_demo       := $(PUBLISHING) -m cluster
SUITE_agent      := tests/e2e -m "api and essential"
SUITE_e2e        := tests/e2e -m "process and not essential"
SUITE_pods       := tests/e2e -m "cluster and not frameworks"
SUITE_torch_pods := tests/e2e -m "cluster and frameworks"

# These tests cover Umbel's own decision logic, so they are not repeated with other versions. New files elsewhere are.
ANY_DEPENDENCIES := $(EXPERIMENTS) tests/neighbors tests/e2e tests/docs/test_pages.py \
    $(addprefix tests/unit/,rounds faults operator/invariants operator/hub/test_properties.py) \
    $(patsubst %,tests/reference/test_%.py,combinations dp_sgd_settings gains initial_evaluation participations invariants) \
    $(patsubst %,tests/unit/secure_aggregation/test_%.py,dropouts repeated_sums)
ANY_KUBERNETES := $(patsubst %,tests/api/test_%.py,authority_rotated certificates_renewed lost_ca one_command \
    operator_killed pools proxied remedies silos_of_a_job slow_clock two_agents two_operators)
DEPENDENCY_TESTS := $(addprefix --ignore=,$(ANY_DEPENDENCIES)) -m "$(LIGHT) and not pinned"

IN_CI := test test-slow test-smoke test-released test-agent
FRAMEWORK_SUITES := test-jobs test-torch test-gpu test-adapters
SYSTEM_SUITES := test-api test-nodes test-monitoring test-slurm test-e2e test-pods test-torch-pods \
                test-cluster test-install test-demo
VERSION_SUITES := test-versions test-oldest
.PHONY: $(IN_CI) test-long $(FRAMEWORK_SUITES) $(SYSTEM_SUITES) $(VERSION_SUITES)

PYTEST = $(PY) -m pytest --durations=10 $(TESTS)
PARALLEL := -n auto --maxprocesses 6 --dist worksteal
# End-to-end tests often wait for other processes, so two workers would not keep two processors busy.
MORE_WORKERS := -n $(or $(UMBEL_TEST_WORKERS),3) --dist worksteal

test: lint-quick  ## ruff, import rules, fast tests and a few end-to-end jobs; needs no root and no torch
	$(PYTEST) $(PARALLEL) $(SUITE_quick)

test-all:  ## the linters and every suite below; takes hours, and needs root
	@hack/make-each lint $(IN_CI) test-long $(FRAMEWORK_SUITES) $(SYSTEM_SUITES) $(VERSION_SUITES)

##@ Test suites

test-slow: .venv/.test  ## NumPy reference, simulations, analyses, evaluations, privacy, fault injection and the protocol
	$(PYTEST) $(PARALLEL) $(SUITE_slow)

test-smoke: .venv/.frameworks  ## a few end-to-end PyTorch jobs, and the privacy of one example under DP-SGD
	$(PYTEST) $(PARALLEL) $(SUITE_smoke)

test-released: .venv/.frameworks  ## compatibility with the stored state, public names, servers and clients of earlier releases
	$(PYTEST) $(PARALLEL) $(SUITE_released)

test-agent: cluster-programs .venv/.test  ## one end-to-end job through a hub and agents with the process backend
	$(SUDO) $(PYTEST) $(SUITE_agent)

test-long: .venv/.test  ## experiments on model quality, and simulated jobs of weeks
	$(PYTEST) $(PARALLEL) $(SUITE_long)

test-jobs: .venv/.frameworks  ## multi-process jobs, the transports, and the commands in the manual
	$(PYTEST) $(MORE_WORKERS) $(SUITE_jobs)

test-torch: .venv/.frameworks  ## scripts, examples and DP-SGD with PyTorch and the other frameworks
	$(PYTEST) $(MORE_WORKERS) $(SUITE_torch)

test-gpu: .venv/.frameworks  ## a dozen tiny jobs on this machine's GPU, or on its CPU if it has none
	$(PYTEST) $(SUITE_gpu)

test-adapters: .venv/.frameworks  ## `federate` for each framework, and Flower apps
	$(PYTEST) $(PARALLEL) $(SUITE_adapters)

test-api: system-programs .venv/.frameworks  ## operator, agents and charts against an API server; proxies, image builds and the C client
	$(SUDO) $(PYTEST) $(MORE_WORKERS) $(SUITE_api)

test-nodes: system-programs .venv/.frameworks  ## shared volumes, drains, dead nodes and a lost hub, on several simulated nodes
	$(SUDO) $(PYTEST) -n 2 --dist loadfile $(SUITE_nodes)

# This suite and the cluster suites run serially, because their tests share fixtures that take minutes.
test-monitoring: system-programs .venv/.frameworks  ## alerts and dashboards, with a real Prometheus
	$(PYTEST) $(SUITE_monitoring)

test-slurm: system-programs .venv/.frameworks  ## silos on Slurm and Grid Engine
	$(SUDO) $(PYTEST) $(MORE_WORKERS) $(SUITE_slurm)

test-e2e: system-programs .venv/.frameworks  ## end-to-end jobs on every backend except pods
	$(SUDO) $(PYTEST) $(SUITE_e2e)

test-pods: system-programs .venv/.frameworks  ## end-to-end jobs in pods, without ML frameworks
	$(SUDO) $(PYTEST) $(SUITE_pods)

test-torch-pods: system-programs .venv/.frameworks  ## end-to-end PyTorch and Keras jobs in pods, and the torch template on every backend
	$(SUDO) $(PYTEST) $(SUITE_torch_pods)

test-cluster: system-programs .venv/.frameworks  ## jobs in pods, across two real clusters
	$(SUDO) $(PYTEST) $(SUITE_cluster)

test-install: system-programs .venv/.frameworks  ## Helm install, upgrade and uninstall, and the entrance, on real nodes
	$(SUDO) $(PYTEST) $(SUITE_install)

test-demo: system-programs .venv/.frameworks  ## the demo, the tutorials, the upgrade page, `make release` and `umbel build`
	$(SUDO) $(PYTEST) $(SUITE_demo)

test-versions:  ## lint-elsewhere, test-lowest and test-newest
	@hack/make-each lint-elsewhere test-lowest test-newest

test-oldest: system-programs .venv/.frameworks  ## version-dependent API tests on the oldest supported Kubernetes
	UMBEL_KUBERNETES=oldest $(SUDO) $(PYTEST) $(MORE_WORKERS) tests/api $(addprefix --ignore=,$(ANY_KUBERNETES))

##@ Other test selections, and linters

test-frameworks:  ## test-smoke, test-released, and test-jobs to test-adapters; needs 7 GB, but no root
	@hack/make-each test-smoke test-released $(FRAMEWORK_SUITES)

test-system:  ## the suites from test-api to test-demo; needs root, and asks before installing packages
	@hack/make-each $(SYSTEM_SUITES)

test-fast: .venv/.test  ## the in-process tests of `make test`
	$(PYTEST) $(PARALLEL) $(call except,$(SLOW)) -m "$(LIGHT) and not process"

test-lowest:  ## version-dependent tests with the lowest declared dependencies; TESTS=... selects some
	@hack/setup lowest
	build/lowest/bin/python -m pytest --durations=10 $(PARALLEL) $(DEPENDENCY_TESTS) $(TESTS)

test-lowest-short: TESTS := tests/unit/cli tests/unit/manifest tests/unit/tables tests/wire tests/process tests/examples
test-lowest-short: test-lowest  ## a subset of test-lowest: the CLI, file formats and a few end-to-end jobs

test-newest:  ## version-dependent tests with the newest dependencies and the newest Python
	@hack/setup newest
	build/newest/bin/python -m pytest --durations=10 $(PARALLEL) $(DEPENDENCY_TESTS) $(TESTS)

FUZZ_SECONDS ?= 120

fuzz: .venv/.test  ## fuzz each parser of untrusted input for FUZZ_SECONDS=120
	UMBEL_FUZZ_SECONDS=$(FUZZ_SECONDS) $(PYTEST) $(PARALLEL) --timeout=0 tests/fuzz

SAMPLE ?= 200
SEED ?= 0

mutants: .venv/.mutants  ## mutation-test the lines changed SINCE=COMMIT, or else the policy and privacy modules; SAMPLE=200
	$(PY) hack/mutants.py --sample $(SAMPLE) --seed $(SEED) --since=$(call quoted,SINCE) -- $(TESTS)

lint-quick: .venv/.test
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/lint-imports

lint: lint-quick  ## ruff, import-linter, mypy --strict
	.venv/bin/mypy

NEWEST_PYTHON := 3.15

lint-elsewhere: .venv/.test  ## mypy targeting the newest Python and macOS; needs neither
	@hack/setup elsewhere $(NEWEST_PYTHON)
	.venv/bin/mypy --python-version $(NEWEST_PYTHON) --platform darwin --python-executable build/elsewhere/bin/python

##@ Benchmarks

BENCHMARKS = rounds.py 'rounds.py --http --only 4x100' 'lines.py --int8' 'devices.py --restart' virtual.py weeks.py \
	queues.py overheads.py analytics.py masks.py adapters.py scripts.py second_device.py segmentation.py \
	pooled_metrics.py 'pooled_metrics.py --detection' dp_sgd.py launches.py slow_links.py entrance.py against_peers/versus.py

# A benchmark that fails does not stop the later ones. A missed aim on time or memory is no failure.
bench: .venv/.frameworks  ## measure speed and memory; see docs/reference/performance.md
	@trap 'exit 130' INT TERM HUP; failed=; \
	for each in $(BENCHMARKS); do \
		echo "==> benchmarks/$$each"; $(PY) benchmarks/$$each || failed="$$failed, $$each"; \
	done; \
	[ -z "$$failed" ] || { echo "==> failed: $${failed#, }" >&2; exit 1; }

bench-outcomes: .venv/.frameworks  ## measure the accuracy of each strategy, codec and mode with its defaults
	$(PY) benchmarks/outcomes/outcomes.py
	$(PY) benchmarks/outcomes/equal_steps.py

bench-science: .venv/.frameworks  ## reproduce published federated learning results in simulations
	$(PY) benchmarks/science/run.py

##@ Generated files

generate: monitoring  ## regenerate all generated files except the pictures
	hack/proto
	for script in crdgen jobdoc codedoc reasondoc sitedoc algorithmdoc vectors maskvectors; do $(PY) hack/$$script.py --write || exit; done
	$(PY) hack/chartdoc.py

monitoring: .venv/.test  ## generate the Grafana dashboards and Prometheus alerts
	cd monitoring && "$(CURDIR)/$(PY)" -m umbel_monitoring

pictures: system-programs .venv/.test  ## render the dashboard previews from a test job
	cd tests && "$(CURDIR)/$(PY)" -m monitoring.draw ../docs/pictures

charts: .venv/.test  ## generate the chart files that derive from the schemas, crds/ and monitoring/
	$(PY) hack/chartdoc.py

docs: .venv/.test  ## build the manual into build/site; source links point to UMBEL_SOURCE_URL
	NO_MKDOCS_2_WARNING=1 $(PY) -m mkdocs build

##@ Releases and clusters

release: .venv/.run  ## build wheels into dist/, and push images and charts to REGISTRY=registry.example.org/fl
	$(PY) hack/release.py "$(REGISTRY)" $(OPTIONS)

demo: demo-programs .venv/.test  ## a hub, three silos, two jobs and Prometheus (root; KUBECONFIG=… REGISTRY=… for your cluster)
	@$(DEMO) up runs/demo $(DEMO_OPTIONS)

demo-down: .venv/.test  ## remove the demo (with the same KUBECONFIG=… and RELEASE=…, if it had them)
	@$(DEMO) down runs/demo $(DEMO_OPTIONS)

cluster: cluster-programs .venv/.test  ## start a local one-node Kubernetes with a registry (root; NAME=b for a second cluster)
	cd hack/cluster && $(SUDO) "$(CURDIR)/$(PY)" -m umbel_cluster up $(or $(NAME),dev)

cluster-down:  ## remove that cluster
	cd hack/cluster && $(SUDO) "$(CURDIR)/$(PY)" -m umbel_cluster down $(or $(NAME),dev)
