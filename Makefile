# SPDX-License-Identifier: BSD-2-Clause
# Builds, tests and packages the project. `make help` prints the `##` comment above each target.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/pip -qq --disable-pip-version-check
API := build/api
SUDO := $(if $(filter 0,$(shell id -u)),,sudo)

DEBIAN_BUILD := gcc clang libbpf-dev libxdp-dev libelf-dev linux-libc-dev python3-dev python3-venv
DEBIAN_DEMO := bpftool ethtool iproute2 nginx-light util-linux
DEBIAN_TEST := haproxy bird2 procps nftables tcpdump libclang-rt-dev wrk nghttp2-client tshark \
	prometheus m4 pkg-config libpcap-dev conntrackd systemd liblwip-dev bind9-dnsutils
DEBIAN_SERVERS := mmdebstrap e2fsprogs openssh-client
DEBIAN_BENCH := dpdk-dev libdpdk-dev libcuckoo-dev pkg-config valgrind

NATIVE_SOURCES := $(wildcard csrc/*/*.c csrc/*/*.h csrc/bpf/lib/*.h) \
	$(wildcard pyxdp_gossip/_native/*.p*) \
	setup.py pyproject.toml

.PHONY: help setup demo test test-unit test-kernel test-first-day test-setup test-full \
	test-zerocopy guest udp-servers released sim lint stubs pictures docs bench bench-setup \
	report scaling situations combinations chaos wheel deb image test-systems test-servers \
	test-cluster cluster-programs manifest fuzz release clean

## List the targets.
help:
	@awk -F: '/^## / { text = substr($$0, 4) } \
		/^[a-z-]+:/ && text { printf "%-17s %s\n", $$1, text; text = "" }' Makefile

# The bytecode is compiled here because many CI machines set PYTHONDONTWRITEBYTECODE. Each process
# would then compile the sources again.
## Install the dependencies, and compile C, Cython and BPF if they changed.
setup: $(VENV)/.built
	@$(BIN)/python -m compileall -q pyxdp_gossip bench tests tools

# Installs the missing Debian packages among $(1). It queries dpkg, because a stamp file would
# outlive a package that was removed.
define install_debian
@missing=""; for package in $(1); do \
	dpkg-query -W -f='$${Status}' $$package 2>/dev/null | grep -q 'ok installed' \
		|| missing="$$missing $$package"; done; \
if [ -n "$$missing" ]; then \
	echo "installing Debian packages without starting their services:$$missing"; \
	mkdir -p build; $(SUDO) sh packages/install.sh $$missing > build/apt.log \
		|| { cat build/apt.log; exit 1; }; fi
endef

.PHONY: debian
debian:
	$(call install_debian,$(DEBIAN_BUILD) $(DEBIAN_DEMO))

$(VENV)/.packages: pyproject.toml | debian
	@echo "installing Python packages into $(VENV)"
	@test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	@$(PIP) install --upgrade "pip>=24" "setuptools>=77" "cython>=3.1,<4" "cffi>=1.16"
	@$(BIN)/python -c 'import tomllib; \
		p = tomllib.load(open("pyproject.toml", "rb"))["project"]; \
		print("\n".join(p["dependencies"] + p["optional-dependencies"]["dev"]))' \
		> $(VENV)/requirements.txt
	@$(PIP) install -r $(VENV)/requirements.txt
	@touch $@

$(VENV)/.built: $(VENV)/.packages $(NATIVE_SOURCES) | debian
	@echo "compiling C, Cython and BPF, which takes a minute or two"
	@$(PIP) install --no-build-isolation --no-deps -e .
	@touch $@

## Show in network namespaces how connections survive a change of next hops.
demo: setup
	$(SUDO) $(BIN)/pyxdp-gossip demo

# The collection caches pytest's rewritten bytecode, which each worker would otherwise compile.
## Install the proxies, clients and tools that the tests need.
test-setup: setup
	$(call install_debian,$(DEBIAN_TEST))
	@test -e build/collected || { mkdir -p build && $(SUDO) $(RUN) -m pytest --collect-only -q \
		tests > build/collect.log && mv build/collect.log build/collected; }

RUN := env -u PYTHONDONTWRITEBYTECODE $(BIN)/python
# Many tests wait more than they compute, so there are two workers per CPU, and at most four.
WORKERS := $(shell expr $$(nproc) \* 2)
PYTEST := -m pytest -n $(WORKERS) --maxprocesses 4 --no-loadscope-reorder

# Selects the tests in guests: "all", "core", "oldest" (the core ones on Linux 6.1) or "off".
ZEROCOPY ?=
test test-kernel: ZEROCOPY := $(or $(ZEROCOPY),core)
test-zerocopy test-full: ZEROCOPY := $(or $(ZEROCOPY),all)

# The maximum number of examples per property test in `make test`.
EXAMPLES := 50
REGRESSION = $(SUDO) env ZEROCOPY=$(ZEROCOPY) EXAMPLES=$(EXAMPLES) $(RUN) $(PYTEST) \
	-m "not full" --durations=10

FOR_SERVERS := $(MAKE) --no-print-directory DIST=build/servers/packages
FIRST_DAY := $(SUDO) $(RUN) -m tests.servers --first-day bookworm
HAS_GUESTS = $(filter-out off,$(ZEROCOPY))

# This does the work of lint, test-unit, test-kernel and test-first-day. Their builds and downloads
# run in parallel, because each uses one processor at most. A single pytest run lets the unit tests
# fill the time in which workers would wait for the slow tests.
## Run lint, the tests that are not marked `full`, and test-first-day.
test: test-setup lint
	@$(MAKE) --no-print-directory -j 3 ZEROCOPY=$(ZEROCOPY) \
		$(if $(HAS_GUESTS),first-day-package first-day-disk) downloads released
	@echo "running the tests that are not marked full"
	@$(REGRESSION) tests
	@$(if $(HAS_GUESTS),$(FIRST_DAY),echo "ZEROCOPY=off: skipping the emulated servers")

.PHONY: downloads first-day-package first-day-disk
# These two share apt's lists, and so cannot run in parallel.
downloads: guest
	@$(MAKE) --no-print-directory udp-servers

first-day-package: setup
	+@$(FOR_SERVERS) deb
	@$(BIN)/python -m tests.package_contents build/servers/packages

first-day-disk: test-setup
	$(call install_debian,$(DEBIAN_SERVERS))
	@$(FIRST_DAY) --only-disks

## Run the unit tests of `make test`.
test-unit: test-setup
	@$(REGRESSION) tests/unit

## Run the other tests of `make test`: kernel, box, guests, simulator, releases.
test-kernel: test-setup guest udp-servers released
	@$(REGRESSION) --ignore=tests/unit tests

## Install the package on three emulated Debian 12 servers, and move connections.
test-first-day: first-day-package first-day-disk
	@$(FIRST_DAY)

# Boots three servers for each system, installs the package as the README describes, and writes
# docs/measurements/systems.md. SERVERS=trixie tests one system.
SERVERS ?= bookworm trixie backports container arm64
## Test the package and the image on emulated servers of each supported system.
test-servers: test-setup
	$(call install_debian,$(DEBIAN_SERVERS) $(if $(filter arm64,$(SERVERS)),qemu-user-static))
	@$(if $(filter-out arm64,$(SERVERS)), \
		$(FOR_SERVERS) $(if $(filter container,$(SERVERS)),image,deb))
	@$(if $(filter arm64,$(SERVERS)),$(FOR_SERVERS) deb ARCH=arm64)
	@$(SUDO) $(RUN) -m tests.servers $(SERVERS)

## Build the release that the upgrade tests start from, out of git's history.
released: test-setup
	@echo "building the released version, unless it is cached"
	@$(SUDO) $(BIN)/python -m tests.released.build

## Run all tests in the emulated guests, whose drivers support zero-copy.
test-zerocopy: guest
	$(SUDO) env ZEROCOPY=$(ZEROCOPY) $(BIN)/python -m pytest tests/vm

## Download the guests' kernels and QEMU, and build their images.
guest: test-setup
	@echo "preparing the guests' kernels, QEMU and images, unless they are cached"
	@$(SUDO) env ZEROCOPY=$(ZEROCOPY) $(BIN)/python -m tests.vm

# These come from newer Debian releases, because Debian 12 has no HTTP/3 server.
## Download the HTTP/3, WireGuard, IKE, SIP and DNS programs for the tests.
udp-servers: test-setup
	@echo "downloading the UDP servers into build/, unless they are cached"
	@$(SUDO) $(BIN)/python -m tools.udp_programs

## Run lint and every test, with the clusters and all servers (hours).
test-full: test-setup lint guest udp-servers released
	$(call install_debian,podman runc chromium)
	@$(MAKE) --no-print-directory test-cluster test-servers
	@echo "running all other tests"
	@$(SUDO) env ZEROCOPY=$(ZEROCOPY) $(RUN) $(PYTEST) --durations=50 \
		--ignore=tests/cluster tests
	@echo "running each variant of the demo"
	@$(SUDO) bash tests/demo_matrix.sh

## Test the Helm chart on three real Kubernetes clusters, two at a time (20 minutes).
test-cluster: test-setup cluster-programs image
	$(call install_debian,containerd runc containernetworking-plugins iptables openssl)
	@$(SUDO) $(RUN) -m pytest -n 2 -rP --tb=short tests/cluster

## Download Kubernetes, etcd, Helm and Traefik for the cluster tests.
cluster-programs: setup
	@echo "downloading Kubernetes, etcd, Helm and Traefik into build/, unless they are cached"
	@$(BIN)/python -m tools.cluster_programs

## Generate charts/pyxdp-gossip.yaml from the Helm chart.
manifest: cluster-programs
	$(BIN)/python -m tools.manifest

## Install the software that the benchmarks compare with.
bench-setup: udp-servers
	$(call install_debian,$(DEBIAN_BENCH))

## Run the benchmarks, and write their results to bench/results/ (an hour).
bench: bench-setup
	for name in overhead xdp backlog loop forward planes formats gossip lookup python; do \
		$(SUDO) $(BIN)/python -m bench $$name --json bench/results/$$name.json || exit 1; \
	done

SIMULATE ?= 20,50,100,200
## Measure a host's costs by POP size for docs/measurements/scaling.md (20 minutes).
scaling: setup
	$(BIN)/python -m bench scaling --simulate $(SIMULATE) --json bench/results/scaling.json
	$(SUDO) $(BIN)/python -m bench busy --json bench/results/busy.json
	$(BIN)/python -m bench report

## Generate docs/measurements/benchmarks.md and its plots from bench/results/.
report: setup
	$(BIN)/python -m bench report

# ONLY=tunnel,records selects targets.
FUZZ_SECONDS ?= 600
## Run libFuzzer on each packet and gossip parser for ten minutes.
fuzz: test-setup
	$(BIN)/python -m tests.fuzz --seconds $(FUZZ_SECONDS) $(if $(ONLY),--only "$(ONLY)")

SEEDS ?= 1000
FIRST ?= 0
## Simulate the gossip protocol with random faults, once for each of SEEDS seeds.
sim: setup
	$(BIN)/pyxdp-gossip sim --seconds 6 --seed $(FIRST) --seeds $(SEEDS) --jobs $$(nproc)

# ONLY=words selects the situations whose names contain one of the comma-separated words.
ONLY ?=
# NO_HAND_OFF=1 plays the situations, or the faults of `make chaos`, without `hand_off`.
NO_HAND_OFF ?=
HAND_OFF_FLAG := $(if $(NO_HAND_OFF),--no-hand-off)
## Run each POP scenario with and without agents; write its page (up to two hours).
situations: test-setup
	$(SUDO) $(BIN)/python -m tests.box.situations --only "$(ONLY)" $(HAND_OFF_FLAG)

# ONLY="uplink=bridge,mtu=9000" plays one combination.
## Play generated POPs that have every pair of set-ups and events: SEED=1 (up to an hour).
combinations: test-setup released
	$(SUDO) $(BIN)/python -m tests.box.combinations $(if $(ONLY),"$(ONLY)",--seed $(SEED))

# tests/README.md explains how to read the report.
SEED ?= 1
SECONDS ?= 60
AT_ONCE ?= 2
FAULTS ?=
WITHOUT ?=
## Inject random, overlapping faults into a POP: SEED="3 8 20-99".
chaos: test-setup
	$(SUDO) $(BIN)/python -m tests.box.chaos $(SEED) --seconds $(SECONDS) --at-once $(AT_ONCE) \
		--faults "$(FAULTS)" --without "$(WITHOUT)" $(HAND_OFF_FLAG)

# `wheel` and `deb` build for ARCH, and write into DIST. Only the command line sets these two,
# because other tools export variables of the same names.
NATIVE_ARCH := $(shell dpkg --print-architecture 2> /dev/null)
ARCH := $(NATIVE_ARCH)
DIST := dist
ARCHES := $(strip $(NATIVE_ARCH) $(if $(filter amd64,$(NATIVE_ARCH)),arm64))
CROSS := $(if $(filter-out $(NATIVE_ARCH),$(ARCH)),$(BIN)/python packages/cross.py)
WHEELS = "$(DIST)"/pyxdp_gossip-*_$(if $(CROSS),aarch64,$$(uname -m)).whl
PYTHONS ?= $(BIN)/python

# These checks run while the file is read, and so before `setup`, which takes minutes.
ifneq ($(filter wheel deb release,$(MAKECMDGOALS)),)
ifneq ($(words $(ARCH)) $(filter $(ARCH),$(ARCHES)),1 $(ARCH))
$(error ARCH=$(ARCH): this machine builds only for: $(ARCHES))
endif
ifeq ($(strip $(DIST)),)
$(error DIST is empty: name a folder)
endif
ifneq ($(and $(CROSS),$(filter-out $(BIN)/python,$(PYTHONS))),)
$(error ARCH=$(ARCH): a cross build supports only the Python of $(VENV), so leave out PYTHONS)
endif
endif

# There is a wheel for each of $(PYTHONS), which needs neither a compiler nor libxdp. A single wheel
# with the stable ABI would make lookups 1.3 times as slow. The new packages replace the earlier
# ones for ARCH in DIST, whose other files are kept. A cross build uses the tools in $(VENV),
# because pip would fill an isolated environment with tools for the target.
## Build the source distribution and the wheels into DIST.
wheel: setup
	$(call install_debian,$(if $(CROSS),gcc-aarch64-linux-gnu libc6-dev-arm64-cross))
	@rm -rf build/wheels && mkdir -p build/wheels "$(DIST)"
	@echo "building the source distribution"
	@$(BIN)/python -m build --sdist --outdir build/wheels . > build/sdist.log
	@for python in $(PYTHONS); do \
		echo "building the wheel for $$($$python --version) on $(ARCH)"; \
		$(CROSS) $(PIP) --python $$(command -v $$python) wheel --no-deps -w build/wheels \
			$(if $(CROSS),--no-build-isolation) build/wheels/*.tar.gz || exit 1; done
	@PATH="$$PWD/$(BIN):$$PATH" $(CROSS) $(BIN)/auditwheel repair --strip \
		-w build/wheels/repaired build/wheels/*.whl \
		> build/auditwheel.log 2>&1 || { cat build/auditwheel.log; exit 1; }
	@$(BIN)/python packages/licences.py build/wheels/repaired/*.whl
	@rm -f $(WHEELS) "$(DIST)"/pyxdp_gossip-*.tar.gz "$(DIST)"/pyxdp-gossip_*_$(ARCH).deb
	@mv build/wheels/*.tar.gz build/wheels/repaired/*.whl "$(DIST)"
	@ls "$(DIST)"/pyxdp_gossip-*.tar.gz $(WHEELS)

# Its wheel uses the stable ABI, so that it works with the Python of several Debian releases.
## Build the Debian package into DIST.
deb: export XG_STABLE_ABI := 1
deb: wheel
	@$(BIN)/python packages/deb.py $(WHEELS)

## Build the container image for examples/kubernetes into buildah's local storage.
image: deb
	$(call install_debian,buildah debootstrap)
	@echo "building the container image, which takes a few minutes"
	@$(SUDO) sh examples/kubernetes/image.sh "$(DIST)"/pyxdp-gossip_*_$(NATIVE_ARCH).deb \
		$(BIN)/python > build/image.log 2>&1 || { cat build/image.log; exit 1; }
	@$(SUDO) buildah images --filter reference=pyxdp-gossip

RELEASE := $(shell sed -n 's/^RELEASE: Final = "\(.*\)"/\1/p' pyxdp_gossip/release.py)
STAGE := build/release
IMAGE_FILE := $(STAGE)/pyxdp-gossip_$(RELEASE)_$(NATIVE_ARCH).oci.tar
FOR_RELEASE := $(MAKE) --no-print-directory DIST=$(STAGE)
# The workflow passes the git tag, which must name this release.
TAG := v$(RELEASE)
ifneq ($(TAG),v$(RELEASE))
$(error TAG=$(TAG): pyxdp_gossip/release.py has the version $(RELEASE))
endif

# The wheels are those of the Debian packages, which work with every supported Python.
## Build and check all files of a release, with checksums, in DIST/VERSION.
release: cluster-programs
	$(call install_debian,lintian)
	@rm -rf $(STAGE)
	@$(FOR_RELEASE) image
	@for arch in $(filter-out $(NATIVE_ARCH),$(ARCHES)); do \
		$(FOR_RELEASE) deb ARCH=$$arch || exit 1; done
	@echo "checking the packages"
	@$(BIN)/python -m tests.package_contents $(STAGE)
	@lintian --allow-root --fail-on error $(STAGE)/*.deb
	@$(SUDO) buildah push -q pyxdp-gossip oci-archive:$(IMAGE_FILE):pyxdp-gossip:$(RELEASE)
	@build/cluster/bin/helm package charts/pyxdp-gossip --destination $(STAGE) > /dev/null
	@cp charts/pyxdp-gossip.yaml $(STAGE)
	@cd $(STAGE) && sha256sum pyxdp* > SHA256SUMS
	@mkdir -p "$(DIST)/$(RELEASE)" && rm -f "$(DIST)/$(RELEASE)"/pyxdp[-_]gossip*
	@mv $(STAGE)/* "$(DIST)/$(RELEASE)"
	@ls "$(DIST)/$(RELEASE)"/*

# Writes docs/measurements/builds.md. SYSTEMS=trixie tests one system.
SYSTEMS ?= bookworm,trixie,testing
## Build the project on fresh Debian 12, 13 and testing systems (30 minutes).
test-systems: setup
	$(call install_debian,debootstrap)
	$(SUDO) $(BIN)/python -m tests.systems --only "$(SYSTEMS)"

## Check the style with ruff and the types with mypy.
lint: setup
	@echo "checking style and types"
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .
	@$(BIN)/mypy

## Draw the chart of surviving connections, `status` and `top` from runs of the demo's POP.
pictures: setup
	$(SUDO) $(BIN)/python -m tools.pictures

## Generate the counters' type stub, and the docstrings in the stubs of the compiled modules.
stubs: setup
	$(BIN)/python -m tools.counters_stub
	$(BIN)/python -m tools.native_stubs
	$(BIN)/ruff format -q pyxdp_gossip/_native/*.pyi

## Generate the manual's reference tables, and the API reference in build/api.
docs: setup
	$(BIN)/python -m tools.configuration_page
	$(BIN)/python -m tools.problems_page
	$(BIN)/python -m tools.counters_page
	$(BIN)/python -W error -m pdoc --docformat google -t docs/reference -o $(API) \
		pyxdp_gossip '!pyxdp_gossip.' pyxdp_gossip.gossip '!pyxdp_gossip.gossip.'

## Remove the virtual environment, the downloads and all build products.
clean:
	rm -rf build dist bench/build $(VENV) *.egg-info
	find pyxdp_gossip \( -name '*.so' -o -name '*.c' -o -name '*.o' \) -delete
