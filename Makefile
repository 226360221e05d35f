# `make demo` and `make test` prepare whatever they need; `make help` lists the rest.
PYTHON := .venv/bin/python
SOURCES := cilia services packages laboratory bench tests tools
BPF_SOURCES := $(wildcard bpf/*.c bpf/*/*.c bpf/*/*.h bpf/*/*/*.h)

# A cluster is a dozen processes; without bytecode on disk each would compile all of its modules again.
unexport PYTHONDONTWRITEBYTECODE

# Tests mostly wait, for processes and for the kernel: more of them at a time than processors.
PARALLEL := -n 4 --dist loadfile --no-loadscope-reorder

.PHONY: help setup build demo dist packages images test test-all suites test-cluster test-page pictures compose kubernetes scan simulation screens reference abi complexity kernels kernels-arm64 format figures check bench proofs clean

help: ## this list
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## /  \1\t/'

setup: ## install what is missing: packages, .venv, compiled parts
	@tools/bootstrap

build: setup ## compile the data plane and its binding

demo: ## three nodes, a dozen pods, real policy on real traffic (KEEP=1 leaves the cluster up)
	@tools/bootstrap demo
	@.venv/bin/cilia demo $(if $(KEEP),--keep)

dist: packages images ## the packages and the images, under one version (REGISTRY=, PUSH=1)

packages: ## the sdist, both wheels and the chart archive, in dist/
	@tools/bootstrap packages
	@$(PYTHON) -m tools.dist

images: ## REGISTRY/cilia, cilia-etcd and cilia-nats; needs only Docker (REGISTRY=, PUSH=1)
	@tools/images

test: setup ## the fast tests: unit, property, BPF, component, simulation and two smoke clusters
	@$(PYTHON) -m pytest $(PARALLEL)

test-all: setup ## every suite, or only SUITES="mesh cni"; ends with a table of results
	@$(PYTHON) -m tools.suites $(SUITES)

suites: setup ## list the suites, their durations and when CI runs them
	@$(PYTHON) -m tools.suites --list

test-cluster: setup ## the suites cluster, services, cni and mesh
	@$(PYTHON) -m tools.suites cluster services cni mesh

test-page: ## the web page in Chromium, on a cluster with traffic
	@tools/bootstrap browser
	@$(PYTHON) -m pytest tests/page

pictures: ## take docs/web from the page, in both themes and three widths
	@tools/bootstrap browser
	@$(PYTHON) -m tests.page.pictures

compose: setup ## compose.yaml from end to end, on a Docker engine of its own; some ten minutes
	@$(PYTHON) -m tests.compose

kubernetes: ## Cilia on real Kubernetes with two nodes, and upstream's conformance; about an hour
	@tools/bootstrap runtimes
	@$(PYTHON) -m tests.kubernetes

scan: setup ## packages that the images carry, and which vulnerabilities of them are known
	@$(PYTHON) -m tools.scan

simulation: setup ## 200 random histories with faults on the whole control plane in memory
	@$(PYTHON) -m bench.simulation --quick

screens: setup ## take docs/screens from a real cluster, and write docs/cli.schema.json
	@$(PYTHON) -m tools.schema
	@$(PYTHON) -m tools.screens

reference: setup ## generate docs/reference from the code and the Helm chart
	@$(PYTHON) -m tools.reference

abi: setup ## generate cilia/abi from the C objects' BTF
	@$(PYTHON) -m tools.abi

complexity: setup ## record what the programs cost the verifier, after a change of bpf/ that is worth it
	@$(PYTHON) -m tools.complexity --record

kernels: ## the data plane on Debian's kernels 6.1 and 6.12, in QEMU
	@tools/bootstrap qemu
	@$(PYTHON) -m tools.kernels

kernels-arm64: ## the same in emulated arm64 guests; takes hours
	@tools/bootstrap qemu-arm64
	@$(PYTHON) -m tools.kernels --arch arm64

format: setup ## format Python, C and the page
	@.venv/bin/ruff format $(SOURCES)
	@clang-format -i $(BPF_SOURCES)
	@$(PYTHON) tools/build.py --npm format

figures: ## sizes, layers, prose, tests and copies, beside those of a revision (BASE=REV)
	@$(PYTHON) -m tools.figures $(if $(BASE),--base $(BASE))

check: setup ## lint, types, layers, generated files, the released interface, what the programs cost the verifier
	.venv/bin/ruff check $(SOURCES)
	.venv/bin/ruff format --check $(SOURCES)
	.venv/bin/mypy
	.venv/bin/lint-imports
	$(PYTHON) tools/build.py --npm check
	$(PYTHON) -m tools.bpf_access
	$(PYTHON) -m tools.bpf_layers
	$(PYTHON) -m tools.bpf_stack
	clang-format --dry-run -Werror $(BPF_SOURCES)
	$(PYTHON) -m tools.abi --check
	$(PYTHON) -m tools.complexity --check
	$(PYTHON) -m tools.figures --check
	$(PYTHON) -m tools.suites --check
	$(PYTHON) -m tools.interface

bench: setup ## every benchmark, as tables
	@for name in kvstore table identity datapath noisy_neighbour endpoint policy scale cli flows kubernetes mesh; do $(PYTHON) -m bench.$$name || exit 1; done

proofs: setup ## why the client isn't etcd3, the loader isn't bcc and the agent has no pyroute2, shown by running them
	@$(PYTHON) -m tools.proofs.etcd3
	@$(PYTHON) -m tools.proofs.bcc
	@$(PYTHON) -m tools.proofs.pyroute2

clean: ## remove what the build made
	rm -rf build dist cilia/datapath/objects cilia/datapath/_libbpf* .pytest_cache .mypy_cache .ruff_cache
