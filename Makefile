# SPDX-License-Identifier: BSD-2-Clause
# Everything a newcomer types. `make setup` is quick when there is nothing to do.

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

.PHONY: help setup demo test test-setup test-full test-zerocopy guest udp-servers released sim \
	lint stubs pictures docs bench bench-setup report scaling situations chaos wheel deb image \
	test-systems test-servers test-cluster cluster-programs manifest fuzz clean

help:
	@echo "make setup | demo | test | test-zerocopy | test-servers | test-cluster |" \
		"test-full | sim | bench | report | scaling | situations | chaos | wheel | deb |" \
		"image | test-systems | fuzz | lint | docs | manifest | stubs | pictures | clean"

# Bytecode of the sources as they are now: where PYTHONDONTWRITEBYTECODE is set, as on many CI
# machines, each process would compile them anew.
setup: $(VENV)/.built
	@$(BIN)/python -m compileall -q pyxdp_gossip bench tests

# Installs those of $(1) that are missing. Asks dpkg, not a stamp: a stamp would outlive a package
# that was removed.
define install_debian
@missing=""; for package in $(1); do \
	dpkg-query -W -f='$${Status}' $$package 2>/dev/null | grep -q 'ok installed' \
		|| missing="$$missing $$package"; done; \
if [ -n "$$missing" ]; then \
	echo "installing Debian packages, and starting none of their services:$$missing"; \
	mkdir -p build; $(SUDO) sh packages/install.sh $$missing > build/apt.log 2>&1 \
		|| { cat build/apt.log; exit 1; }; fi
endef

.PHONY: debian
debian:
	$(call install_debian,$(DEBIAN_BUILD) $(DEBIAN_DEMO))

$(VENV)/.packages: pyproject.toml | debian
	@echo "Python packages, into $(VENV)"
	@test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	@$(PIP) install --upgrade "pip>=24" "setuptools>=77" "cython>=3.1,<4" "cffi>=1.16"
	@$(BIN)/python -c 'import tomllib; \
		p = tomllib.load(open("pyproject.toml", "rb"))["project"]; \
		print("\n".join(p["dependencies"] + p["optional-dependencies"]["dev"]))' \
		> $(VENV)/requirements.txt
	@$(PIP) install -r $(VENV)/requirements.txt
	@touch $@

$(VENV)/.built: $(VENV)/.packages $(NATIVE_SOURCES) | debian
	@echo "compiling C, Cython and BPF: a minute or two"
	@$(PIP) install --no-build-isolation --no-deps -e .
	@touch $@

demo: setup
	$(SUDO) $(BIN)/pyxdp-gossip demo

# Proxies, clients and tools beside those of the demo; and the tests' bytecode as pytest has it, or
# each of its processes would compile them.
test-setup: setup
	$(call install_debian,$(DEBIAN_TEST))
	@test -e build/collected || { mkdir -p build && $(SUDO) $(RUN) -m pytest --collect-only -q \
		tests > build/collect.log && mv build/collect.log build/collected; }

RUN := env -u PYTHONDONTWRITEBYTECODE $(BIN)/python
# Many tests wait more than they compute: four processes take turns on two processors.
WORKERS := $(shell expr $$(nproc) \* 2)
PYTEST := -m pytest -n $(WORKERS) --maxprocesses 4 --no-loadscope-reorder

# Selects the tests in guests: "all", "core", "oldest" (the core ones on Linux 6.1) or "off".
ZEROCOPY ?=
test: ZEROCOPY := $(or $(ZEROCOPY),core)
test-zerocopy test-full: ZEROCOPY := $(or $(ZEROCOPY),all)

# Most examples that a property gets in `make test`.
EXAMPLES := 50

# Each promise once, on each way through the code; `test-full` runs every test that there is.
test: test-setup lint guest udp-servers released
	@echo "tests: those that are not marked full, and the slowest ten at the end"
	@$(SUDO) env ZEROCOPY=$(ZEROCOPY) EXAMPLES=$(EXAMPLES) $(RUN) $(PYTEST) \
		-m "not full" --durations=10 tests
	@$(if $(filter off,$(ZEROCOPY)),echo "ZEROCOPY=off: the servers are left out", \
		$(MAKE) --no-print-directory test-servers SERVERS="--first-day bookworm")

# Boots three whole servers for each system, installs the package as the README says, and writes
# docs/measurements/systems.md. SERVERS=trixie tests one system.
SERVERS ?= bookworm trixie backports container arm64
FOR_SERVERS := $(MAKE) --no-print-directory DIST=build/servers/packages
test-servers: test-setup
	$(call install_debian,$(DEBIAN_SERVERS) $(if $(filter arm64,$(SERVERS)),qemu-user-static))
	@$(if $(filter-out arm64,$(SERVERS)), \
		$(FOR_SERVERS) $(if $(filter container,$(SERVERS)),image,deb))
	@$(if $(filter arm64,$(SERVERS)),$(FOR_SERVERS) deb ARCH=arm64)
	@$(SUDO) $(RUN) -m tests.servers $(SERVERS)

# The version that hosts are upgraded from, out of the repository's history.
released: test-setup
	@echo "released version: built if it is not there"
	@$(SUDO) $(BIN)/python -m tests.released.build

test-zerocopy: guest
	$(SUDO) env ZEROCOPY=$(ZEROCOPY) $(BIN)/python -m pytest tests/vm

# The guest's kernel, QEMU and image: fetched and built if they are not there.
guest: test-setup
	@echo "guest: its kernel, QEMU and image, fetched and built if they are not there"
	@$(SUDO) env ZEROCOPY=$(ZEROCOPY) $(BIN)/python -m tests.vm

# HTTP/3, WireGuard, IKE, SIP and DNS, as packages bring them; Debian 12 has no HTTP/3 server.
udp-servers: test-setup
	@echo "servers of UDP: fetched if they are not there, and not installed"
	@$(SUDO) $(BIN)/python -m tests.box.http3.programs

test-full: test-setup lint guest udp-servers released
	$(call install_debian,podman runc chromium)
	@$(MAKE) --no-print-directory test-cluster test-servers
	@echo "tests: all others, and the slowest fifty at the end"
	@$(SUDO) env ZEROCOPY=$(ZEROCOPY) $(RUN) $(PYTEST) --durations=50 \
		--ignore=tests/cluster tests
	@echo "demo: in each of its forms"
	@$(SUDO) bash tests/demo_matrix.sh

# Installs the chart on three real clusters, two at a time. Takes 20 minutes.
test-cluster: test-setup cluster-programs image
	$(call install_debian,containerd runc containernetworking-plugins iptables openssl)
	@$(SUDO) $(RUN) -m pytest -n 2 -rP --tb=short tests/cluster

cluster-programs: setup
	@echo "Kubernetes, etcd, Helm and Traefik: fetched if they are not there, and not installed"
	@$(BIN)/python -m tests.cluster.programs

# Writes charts/pyxdp-gossip.yaml; run it after a change of the chart.
manifest: cluster-programs
	$(BIN)/python -m tests.cluster.manifest

# The systems that the benchmarks compare with.
bench-setup: udp-servers
	$(call install_debian,$(DEBIAN_BENCH))

bench: bench-setup
	for name in overhead xdp forward planes formats gossip lookup python; do \
		$(SUDO) $(BIN)/python -m bench $$name --json bench/results/$$name.json || exit 1; \
	done

# What a host pays in a POP of any size; writes docs/measurements/scaling.md. Takes twenty minutes.
SIMULATE ?= 20,50,100,200
scaling: setup
	$(BIN)/python -m bench scaling --simulate $(SIMULATE) --json bench/results/scaling.json
	$(SUDO) $(BIN)/python -m bench busy --json bench/results/busy.json
	$(BIN)/python -m bench report

# Writes docs/measurements/benchmarks.md and its plots from bench/results/; measures nothing.
report: setup
	$(BIN)/python -m bench report

# libFuzzer over what reads packets and gossip, ten minutes each; ONLY=tunnel,records.
FUZZ_SECONDS ?= 600
fuzz: test-setup
	$(BIN)/python -m tests.fuzz --seconds $(FUZZ_SECONDS) $(if $(ONLY),--only "$(ONLY)")

# The gossip in virtual time, with faults, over many seeds.
SEEDS ?= 1000
FIRST ?= 0
sim: setup
	$(BIN)/pyxdp-gossip sim --seconds 6 --seed $(FIRST) --seeds $(SEEDS) --jobs $$(nproc)

# Plays each situation of a POP without and with agents; writes docs/measurements/reliability.md.
# ONLY=words plays those whose names contain one of the words, which commas separate.
ONLY ?=
situations: test-setup
	$(SUDO) $(BIN)/python -m tests.box.situations --only "$(ONLY)"

# Random faults, several at once, drawn from each seed: SEED="3 8 20-99". tests/README.md says how
# to read the report.
SEED ?= 1
SECONDS ?= 60
AT_ONCE ?= 2
FAULTS ?=
WITHOUT ?=
chaos: test-setup
	$(SUDO) $(BIN)/python -m tests.box.chaos $(SEED) --seconds $(SECONDS) --at-once $(AT_ONCE) \
		--faults "$(FAULTS)" --without "$(WITHOUT)"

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
ifneq ($(filter wheel deb,$(MAKECMDGOALS)),)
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

# An sdist, and a wheel for each of $(PYTHONS) that needs neither compiler nor libxdp. The stable
# ABI would make one for all; its look-ups take 1.3 times as long. They replace the earlier
# packages for ARCH in DIST, whose other files stay. A cross build uses the tools in $(VENV),
# because pip would fill an isolated environment with tools for the target.
wheel: setup
	$(call install_debian,$(if $(CROSS),gcc-aarch64-linux-gnu libc6-dev-arm64-cross))
	@rm -rf build/wheels && mkdir -p build/wheels "$(DIST)"
	@echo "source distribution"
	@$(BIN)/python -m build --sdist --outdir build/wheels . > build/sdist.log
	@for python in $(PYTHONS); do \
		echo "wheel for $$($$python --version) on $(ARCH)"; \
		$(CROSS) $(PIP) --python $$(command -v $$python) wheel --no-deps -w build/wheels \
			$(if $(CROSS),--no-build-isolation) build/wheels/*.tar.gz || exit 1; done
	@PATH="$$PWD/$(BIN):$$PATH" $(CROSS) $(BIN)/auditwheel repair --strip \
		-w build/wheels/repaired build/wheels/*.whl \
		> build/auditwheel.log 2>&1 || { cat build/auditwheel.log; exit 1; }
	@rm -f $(WHEELS) "$(DIST)"/pyxdp_gossip-*.tar.gz "$(DIST)"/pyxdp-gossip_*_$(ARCH).deb
	@mv build/wheels/*.tar.gz build/wheels/repaired/*.whl "$(DIST)"
	@ls "$(DIST)"/pyxdp_gossip-*.tar.gz $(WHEELS)

# A Debian package for the Pythons of several releases: its wheel has the stable ABI.
deb: export XG_STABLE_ABI := 1
deb: wheel
	@$(BIN)/python packages/deb.py $(WHEELS)

# A container image of that package, in this machine's own storage: examples/kubernetes.
image: deb
	$(call install_debian,buildah debootstrap)
	@echo "container image of Debian and the package: a few minutes"
	@$(SUDO) sh examples/kubernetes/image.sh "$(DIST)"/pyxdp-gossip_*_$(NATIVE_ARCH).deb \
		$(BIN)/python > build/image.log 2>&1 || { cat build/image.log; exit 1; }
	@$(SUDO) buildah images --filter reference=pyxdp-gossip

# Builds the project on Debian 12, 13 and testing, each made from nothing in a folder, and writes
# docs/measurements/builds.md. Takes half an hour; SYSTEMS=trixie tests one of them.
SYSTEMS ?= bookworm,trixie,testing
test-systems: setup
	$(call install_debian,debootstrap)
	$(SUDO) $(BIN)/python -m tests.systems --only "$(SYSTEMS)"

lint: setup
	@echo "lint: style and types"
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .
	@$(BIN)/mypy

# The README's pictures of `status` and `top`, of a real run in the demo's POP.
pictures: setup
	$(SUDO) $(BIN)/python -m tests.box.pictures

# The types of what is made at run time; after a change of csrc/packet/stats.h.
stubs: setup
	$(BIN)/python -m tests.counters_stub

# The API reference, of the docstrings.
docs: setup
	$(BIN)/python -m tests.configuration_page
	$(BIN)/python -m tests.counters_page
	$(BIN)/python -W error -m pdoc --docformat google -t docs/reference -o $(API) \
		pyxdp_gossip '!pyxdp_gossip.' pyxdp_gossip.gossip '!pyxdp_gossip.gossip.'

clean:
	rm -rf build dist bench/build $(VENV) *.egg-info
	find pyxdp_gossip \( -name '*.so' -o -name '*.c' -o -name '*.o' \) -delete
