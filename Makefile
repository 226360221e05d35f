# `make demo` and `make test` prepare whatever they need; `make help` lists the rest.
PYTHON := .venv/bin/python
SOURCES := cilia services packages laboratory bench tests tools
C_SOURCES := $(wildcard bpf/*.c bpf/*/*.c bpf/*/*.h bpf/*/*/*.h services/proxy/native/*.[ch])

# A cluster is a dozen processes; without bytecode on disk each would compile all of its modules again.
unexport PYTHONDONTWRITEBYTECODE

# Tests mostly wait for processes and for the kernel, so more workers than CPUs are useful.
PARALLEL := -n 3 --dist loadfile --no-loadscope-reorder

.PHONY: help setup build demo dist packages images test test-all suites plan test-cluster test-page pictures compose kubernetes scan simulation screens reference abi complexity kernels kernels-arm64 format check bench proofs clean

help: ## list the targets
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## /  \1\t/'

setup: ## install missing packages, create .venv and compile the native code
	@tools/bootstrap

build: setup ## compile the data plane and its Python binding

demo: ## run the demo on a local cluster of three nodes (KEEP=1 keeps the cluster)
	@tools/bootstrap demo
	@.venv/bin/cilia demo $(if $(KEEP),--keep)

dist: packages images ## build the packages and the images with the same version (REGISTRY=, PUSH=1)

packages: ## build the sdist, both wheels and the chart archive, in dist/
	@tools/bootstrap packages
	@$(PYTHON) -m tools.dist

images: ## build the images REGISTRY/cilia, cilia-etcd and cilia-nats; needs only Docker (REGISTRY=, PUSH=1)
	@tools/images

test: setup ## run the fast tests: unit, property and BPF tests, short cases of the slow ones, and two smoke clusters
	@$(PYTHON) -m pytest $(PARALLEL) -p tests.without_slow

test-all: setup ## run every test suite, or only SUITES="mesh cni"; RESUME=1 skips those that passed on this commit
	@$(PYTHON) -m tools.suites $(if $(filter-out 0,$(RESUME)),--resume) $(SUITES)

suites: setup ## list the suites, their durations and when CI runs them
	@$(PYTHON) -m tools.suites --list

plan: setup ## print which suites CI would run, and why (BASE=REV: for the changes since a revision)
	@$(PYTHON) -m tools.suites --plan $(if $(BASE),--base $(BASE))

test-cluster: setup ## run the suites cluster, services, cni and mesh
	@$(PYTHON) -m tools.suites cluster services cni mesh

test-page: ## test the web page in Chromium, on a cluster with traffic
	@tools/bootstrap browser http
	@$(PYTHON) -m pytest tests/page

pictures: ## regenerate the screenshots in docs/web, in both themes and three widths
	@tools/bootstrap browser http
	@$(PYTHON) -m tests.page.pictures

compose: setup ## test compose.yaml end to end on a private Docker engine (about half an hour)
	@$(PYTHON) -m tests.compose

kubernetes: ## test on two Kubernetes nodes, including upstream conformance tests (about an hour)
	@tools/bootstrap runtimes
	@$(PYTHON) -m tests.kubernetes

scan: setup ## list the images' packages and their known vulnerabilities
	@$(PYTHON) -m tools.scan

simulation: setup ## run 200 random fault scenarios on an in-memory control plane
	@$(PYTHON) -m bench.simulation --quick

screens: setup ## record the CLI output in docs/screens on a real cluster, and write docs/cli.schema.json
	@$(PYTHON) -m tools.schema
	@$(PYTHON) -m tools.screens

reference: setup ## generate docs/reference from the code and the Helm chart
	@$(PYTHON) -m tools.reference

abi: setup ## generate cilia/abi from the C objects' BTF
	@$(PYTHON) -m tools.abi

complexity: setup ## record the BPF programs' verifier complexity as the new baseline
	@$(PYTHON) -m tools.complexity --record

kernels: ## test the data plane on Debian's kernels 6.1 and 6.12, in QEMU
	@tools/bootstrap qemu
	@$(PYTHON) -m tools.kernels

kernels-arm64: ## run the kernel tests in emulated arm64 guests (takes hours)
	@tools/bootstrap qemu-arm64
	@$(PYTHON) -m tools.kernels --arch arm64

format: setup ## format Python, C and the web page
	@.venv/bin/ruff format $(SOURCES)
	@clang-format -i $(C_SOURCES)
	@$(PYTHON) tools/build.py --npm format

check: setup ## check style, types, layers, generated files, compatibility and verifier complexity
	@$(MAKE) --no-print-directory --keep-going --jobs 2 --output-sync check-source check-generated check-bpf

.PHONY: check-source check-generated check-bpf
check-source:
	.venv/bin/ruff check $(SOURCES)
	.venv/bin/ruff format --check $(SOURCES)
	.venv/bin/mypy
	.venv/bin/lint-imports
	$(PYTHON) tools/build.py --npm check

check-bpf:
	$(PYTHON) -m tools.bpf_access
	$(PYTHON) -m tools.bpf_layers
	$(PYTHON) -m tools.bpf_stack
	clang-format --dry-run -Werror $(C_SOURCES)
	$(PYTHON) -m tools.abi --check
	$(PYTHON) -m tools.complexity --check

check-generated:
	$(PYTHON) -m tools.source_checks
	$(PYTHON) -m tools.suites --check
	$(PYTHON) -m tools.interface

bench: setup ## run the benchmarks, in over an hour, and generate docs/performance/results.md from the results
	tools/bootstrap bgp browser dns http
	@$(PYTHON) -m bench.performance.record
	@$(PYTHON) -m bench.performance.pages

proofs: setup ## demonstrate why Cilia does not use etcd3, bcc as its loader, or pyroute2 in the agent
	@$(PYTHON) -m tools.proofs.etcd3
	@$(PYTHON) -m tools.proofs.bcc
	@$(PYTHON) -m tools.proofs.pyroute2

clean: ## remove build output and caches
	rm -rf build dist cilia/kernel/datapath/objects cilia/kernel/datapath/_libbpf* .pytest_cache .mypy_cache .ruff_cache
