# SPDX-License-Identifier: BSD-2-Clause
# Builds, tests and packages the project. `make help` prints the `##` comment above each target.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/pip -qq --disable-pip-version-check
# With CONSTRAINTS= and a new $(VENV), pip installs the newest versions.
CONSTRAINTS ?= packages/constraints.txt
INSTALL := $(PIP) install $(CONSTRAINTS:%=--constraint %)
API := build/api
# This is "sudo" for a user who may use it. It is evaluated once, when a recipe first needs it.
SUDO = $(eval SUDO := $(shell [ $$(id -u) != 0 ] && sh packages/sudo.sh))$(SUDO)
REQUIRE := PYTHON="$(PYTHON)" sh packages/require.sh

DEBIAN_BUILD := gcc clang libbpf-dev libxdp-dev libelf-dev linux-libc-dev python3-dev python3-venv
DEBIAN_DEMO := ethtool iproute2 nginx-light util-linux
DEBIAN_TEST := haproxy bird2 procps nftables tcpdump libclang-rt-dev tshark bsdextrautils git \
	bind9-dnsutils liblwip-dev
DEBIAN_SLOW := wrk nghttp2-client prometheus m4 pkg-config libpcap-dev conntrackd systemd \
	libnginx-mod-stream curl iptables
DEBIAN_SERVERS := mmdebstrap e2fsprogs openssh-client
DEBIAN_BENCH := dpdk-dev libdpdk-dev libcuckoo-dev pkg-config valgrind

NATIVE_SOURCES := $(wildcard csrc/*/*.c csrc/*/*.h csrc/bpf/lib/*.h) \
	$(wildcard pyxdp_gossip/_native/*.p*) \
	setup.py pyproject.toml

.PHONY: help setup compilers bpftool demo test test-slow test-full test-unit test-kernel \
	test-first-day quick-setup test-setup test-zerocopy guest udp-servers released sim lint \
	stubs pictures docs bench bench-setup report scaling situations combinations chaos wheel \
	deb image test-systems test-servers test-cluster cluster-programs manifest fuzz release \
	clean bench-nic first-day-package first-day-disk full-variants test-linux61 release-notes \
	test-rotation

## List the targets.
help:
	@awk -F: '/^## / { text = substr($$0, 4) } \
		/^[a-z0-9-]+:/ && text { printf "%-17s %s\n", $$1, text; text = "" }' Makefile

# The bytecode is compiled here because many CI machines set PYTHONDONTWRITEBYTECODE. Each process
# would then compile the sources again.
## Install the dependencies, and compile C, Cython and BPF if they changed.
setup: $(VENV)/.built
	@$(REQUIRE) $(DEBIAN_DEMO)
	@$(BIN)/python -m compileall -q pyxdp_gossip bench tests tools

# Without apt, the first message names all packages that the goal needs.
compilers:
	@$(REQUIRE) $(DEBIAN_BUILD) $(if $(filter setup demo test,$(MAKECMDGOALS)),$(DEBIAN_DEMO)) \
		$(if $(filter test,$(MAKECMDGOALS)),$(DEBIAN_TEST) bpftool)
	@mkdir -p build

# Ubuntu's bpftool is a script that refuses any kernel but that of its package, as in a container.
bpftool: setup
	@$(REQUIRE) bpftool
	@for program in /usr/lib/linux-tools/*/bpftool; do \
		if [ -x $$program ]; then mkdir -p build/bin && ln -sf $$program build/bin; fi; done

$(VENV)/.packages: pyproject.toml $(CONSTRAINTS) | compilers
	@test -x $(BIN)/python || $(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11) \
		and "Python 3.11 or newer is needed: name one, as in make PYTHON=python3.11")'
	@echo "installing Python packages into $(VENV)"
	@test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	@$(INSTALL) --upgrade "pip>=25.3" "setuptools>=77" "cython>=3.3,<4" "cffi>=2.1"
	@$(BIN)/python -c 'import tomllib; \
		p = tomllib.load(open("pyproject.toml", "rb"))["project"]; \
		print("\n".join(p["dependencies"] + p["optional-dependencies"]["dev"]))' \
		> $(VENV)/requirements.txt
	@$(INSTALL) -r $(VENV)/requirements.txt
	@touch $@

# pip compiles everything again. No extension includes a file of csrc/bpf (tests/test_layering.py).
BUILD_ALL := echo "compiling C, Cython and BPF, which takes a minute or two" && \
	$(PIP) install --no-build-isolation --no-deps -e .
BUILD_BPF := echo "compiling BPF" && $(BIN)/python setup.py -q build_bpf
$(VENV)/.built: $(VENV)/.packages $(NATIVE_SOURCES) | compilers
	@$(if $(filter-out csrc/bpf/%,$?),$(BUILD_ALL),$(BUILD_BPF))
	@touch $@

# With status 2, the demo could not start, and has printed why.
## Show how connections survive a change of next hops. Without privileges, use an emulator.
demo: setup
	@$(SUDO) $(BIN)/pyxdp-gossip demo || { [ $$? = 2 ] && $(RUN) -m tests.vm.demo; }

# Selects the tests in guests: "all", "core", "oldest" (core, on Linux 6.1 and 6.12) or "off".
ZEROCOPY ?=
test-slow test-kernel: ZEROCOPY := $(or $(ZEROCOPY),core)
test-zerocopy test-full: ZEROCOPY := $(or $(ZEROCOPY),all)
# With STRICT=1, it is a failure if the machine lacks something that a test needs.
STRICT ?=
# The maximum number of examples per property test in `make test` and `make test-slow`. With this
# variable, each run draws the same ones.
EXAMPLES := 50

# The variables are repeated here, because sudo drops them.
PLAIN_RUN = env -u PYTHONDONTWRITEBYTECODE PATH="$$PWD/build/bin:$$PATH:/usr/sbin:/sbin" \
	ZEROCOPY=$(ZEROCOPY) STRICT=$(STRICT) $(if $(CI),CI=$(CI)) $(BIN)/python
RUN = $(SUDO) $(PLAIN_RUN)
NEEDS = $(RUN) -m tools.needs
# Many tests wait more than they compute, so there are two workers per CPU, and at most four.
WORKERS := $(shell expr $$(nproc) \* 2)
PYTEST := -m pytest -n $(WORKERS) --maxprocesses 4 --no-loadscope-reorder
REGRESSION = $(SUDO) env EXAMPLES=$(EXAMPLES) $(PLAIN_RUN) $(PYTEST) --durations=10
# A guest needs a whole CPU. Beside the other tests, it takes six times as long, and times out.
GUESTS = $(REGRESSION) -n $$(nproc) tests/vm

FOR_SERVERS := $(MAKE) --no-print-directory DIST=build/servers/packages
FIRST_DAY = $(RUN) -m tests.servers --first-day bookworm
CAN_BOOT_SERVERS = $(NEEDS) debian namespaces 2> /dev/null

# The collection caches pytest's rewritten bytecode, which each worker would otherwise compile. The
# tests themselves report its errors.
quick-setup: setup bpftool
	@$(REQUIRE) $(DEBIAN_TEST)
	@test -e build/collected || $(RUN) -m pytest --co -q tests > build/collected || true

## Install the proxies, clients and tools that the tests need.
test-setup: quick-setup
	@$(REQUIRE) $(DEBIAN_SLOW)

## Run lint and the tests for each commit.
test: quick-setup lint
	@$(REGRESSION) -m "(not slow or promise) and not full" tests

# No slow test starts after this time, in seconds since 1970. The guests and the package come first,
# because they are tested in any case.
UNTIL :=
# The builds and downloads run in parallel, because each uses one processor at most.
## Run the guests, the package and the long tests: upgrades, HTTP/3 servers, whole POPs.
test-slow: test-setup
	@$(MAKE) --no-print-directory -j 3 ZEROCOPY=$(ZEROCOPY) \
		$$($(CAN_BOOT_SERVERS) && echo first-day-package first-day-disk) released \
		$$($(NEEDS) debian 2> /dev/null && echo guest udp-servers)
	@$(GUESTS) -m "slow and not full"
	@if $(CAN_BOOT_SERVERS); then $(FIRST_DAY); else \
		echo "The emulated servers did not run, for the same reason."; fi
	@$(REGRESSION) -m "slow and not full" --ignore=tests/vm $(UNTIL:%=--until=%) tests

## Play the situations and combinations in rotation: UNTIL=$(date -d '20 minutes' +%s).
test-rotation: test-setup released udp-servers
	@$(NEEDS) namespaces debian history
	@$(RUN) -m tests.box.rotation $(UNTIL:%=--until=%)

## Run lint and every test except `test-systems` (hours).
test-full: test-setup lint guest
	@$(MAKE) --no-print-directory ZEROCOPY=$(ZEROCOPY) test-cluster test-servers full-variants

# This part of test-full runs the remaining tests with all examples, and each variant of the demo.
full-variants: test-setup released image
	@$(REQUIRE) podman runc chromium $(DEBIAN_BENCH) \
		gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static
	@$(RUN) $(PYTEST) --durations=50 --ignore=tests/cluster --ignore=tests/vm tests
	@$(RUN) -m pytest tests/vm
	@$(SUDO) bash tests/demo_matrix.sh

# The next three targets divide the tests of `test` and `test-slow` by folder.
test-unit: test-setup
	@$(REGRESSION) -m "not full" tests/unit

test-kernel: test-setup released
	@$(REGRESSION) -m "not full" --ignore=tests/unit --ignore=tests/vm tests
	@$(GUESTS) -m "not full"

test-first-day: first-day-package first-day-disk
	@$(FIRST_DAY)

first-day-package: setup
	+@$(FOR_SERVERS) deb
	@$(BIN)/python -m tests.package_contents build/servers/packages

first-day-disk: test-setup
	@$(REQUIRE) $(DEBIAN_SERVERS)
	@$(FIRST_DAY) --only-disks

# Boots three servers for each system, installs the package as the README describes, and writes
# tests/systems/systems.md. SERVERS=trixie tests one system.
SERVERS ?= bookworm trixie backports container arm64
## Test the package and the image on emulated servers of each supported system.
test-servers: test-setup
	@$(NEEDS) debian namespaces history
	@$(REQUIRE) $(DEBIAN_SERVERS) $(if $(filter arm64,$(SERVERS)),qemu-user-static)
	@$(if $(filter-out arm64,$(SERVERS)), \
		$(FOR_SERVERS) $(if $(filter container,$(SERVERS)),image,deb))
	@$(if $(filter arm64,$(SERVERS)),$(FOR_SERVERS) deb ARCH=arm64)
	@$(RUN) -m tests.servers $(SERVERS)

## Build the release that the upgrade tests start from, out of git's history.
released: test-setup
	@echo "building the released version, unless it is cached"
	@$(RUN) -m tests.released.build

## Run all tests in the emulated guests, whose drivers support zero-copy.
test-zerocopy: guest
	@$(RUN) -m pytest tests/vm

# TESTS has folders, files or other arguments of pytest. SAMPLE=1 takes only the first test of each
# file. RESUME=1 keeps the results in build/vm/linux61.txt, and runs what has not passed there.
TESTS ?= tests/kernel tests/box
## Run the tests of hosts and POPs on Debian 12's kernel, in an emulator: TESTS=tests/box (hours).
test-linux61: quick-setup
	@$(NEEDS) debian
	@$(REQUIRE) kmod
	@$(SUDO) env EXAMPLES=$(EXAMPLES) $(PLAIN_RUN) -m tests.vm.quick \
		$(if $(SAMPLE),--sample) $(if $(RESUME),--resume) $(TESTS)

## Download the guests' kernels and QEMU, and build their images.
guest: test-setup
	@echo "preparing the guests' kernels, QEMU and images, unless they are cached"
	@$(RUN) -m tests.vm

# These come from newer Debian releases, because Debian 12 has no HTTP/3 server.
## Download the HTTP/3, WireGuard, IKE, SIP and DNS programs for the tests.
udp-servers: test-setup
	@echo "downloading the UDP servers into build/, unless they are cached"
	@$(RUN) -m tools.udp_programs

## Test the Helm chart on three real Kubernetes clusters, two at a time (20 minutes).
test-cluster: test-setup cluster-programs image
	@$(REQUIRE) containerd runc containernetworking-plugins iptables openssl
	@$(RUN) -m pytest -n 2 -rP --tb=short tests/cluster

## Download Kubernetes, etcd, Helm and Traefik for the cluster tests.
cluster-programs: setup
	@echo "downloading Kubernetes, etcd, Helm and Traefik into build/, unless they are cached"
	@$(BIN)/python -m tools.cluster_programs

## Generate charts/pyxdp-gossip.yaml from the Helm chart.
manifest: cluster-programs
	$(BIN)/python -m tools.manifest

## Install the software that the benchmarks compare with.
bench-setup: udp-servers
	@$(REQUIRE) $(DEBIAN_BENCH)

## Run the benchmarks, and write their results to bench/results/ (85 minutes).
bench: bench-setup
	for name in overhead xdp backlog loop forward planes formats gossip lookup python; do \
		$(RUN) -m bench $$name --json bench/results/$$name.json || exit 1; \
	done
	$(RUN) -m pytest -q bench/micro --benchmark-json=bench/results/micro.json

## Measure zero-copy on the guest's emulated NICs, into bench/results/nic.json (15 minutes).
bench-nic: setup
	$(RUN) -m tests.vm.nic_bench

SIMULATE ?= 20,50,100,200
## Measure a host's costs by POP size for bench/results/scaling.md (30 minutes).
scaling: bpftool
	@$(RUN) -m bench scaling --simulate $(SIMULATE) --json bench/results/scaling.json
	@$(RUN) -m bench busy --json bench/results/busy.json
	$(BIN)/python -m bench report

## Generate bench/results/benchmarks.md and its plots from bench/results/.
report: setup
	$(BIN)/python -m bench report

# ONLY=tunnel,records selects targets.
FUZZ_SECONDS ?= 600
## Run libFuzzer on each packet and record parser for ten minutes.
fuzz: test-setup
	$(BIN)/python -m tests.fuzz --seconds $(FUZZ_SECONDS) $(if $(ONLY),--only "$(ONLY)")

SEEDS ?= 1000
FIRST ?= 0
## Simulate the gossip protocol with random faults, once for each of SEEDS seeds.
sim: setup
	$(BIN)/python -m tools.sim --seconds 6 --seed $(FIRST) --seeds $(SEEDS) --jobs $$(nproc)

# ONLY=words selects the situations whose names contain one of the comma-separated words.
ONLY ?=
# NO_HAND_OFF=1 plays the situations, or the faults of `make chaos`, without `hand_off`.
NO_HAND_OFF ?=
HAND_OFF_FLAG := $(if $(NO_HAND_OFF),--no-hand-off)
## Run each POP scenario with and without agents; write its page (up to two hours).
situations: test-setup
	@$(NEEDS) namespaces $(if $(ONLY),,debian history)
	@$(RUN) -m tests.box.situations --only "$(ONLY)" $(HAND_OFF_FLAG)

# ONLY="uplink=bridge,mtu=9000" plays one combination.
## Play generated POPs that have every pair of set-ups and events: SEED=1 (up to an hour).
combinations: test-setup released
	@$(NEEDS) namespaces $(if $(ONLY),,history)
	@$(RUN) -m tests.box.combinations $(if $(ONLY),"$(ONLY)",--seed $(SEED))

# tests/README.md explains how to read the report.
SEED ?= 1
SECONDS ?= 60
AT_ONCE ?= 2
FAULTS ?=
WITHOUT ?=
## Inject random, overlapping faults into a POP: SEED="3 8 20-99".
chaos: test-setup
	@$(RUN) -m tests.box.chaos $(SEED) --seconds $(SECONDS) --at-once $(AT_ONCE) \
		--faults "$(FAULTS)" --without "$(WITHOUT)" $(HAND_OFF_FLAG)

# `wheel` and `deb` build for ARCH, and write into DIST. Only the command line sets these two,
# because other tools export variables of the same names.
NATIVE_ARCH := $(shell uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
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
wheel: $(VENV)/.built
	@$(REQUIRE) $(if $(CROSS),gcc-aarch64-linux-gnu libc6-dev-arm64-cross)
	@rm -rf build/wheels && mkdir -p build/wheels "$(DIST)"
	@echo "building the source distribution"
	@$(BIN)/python -m build --sdist --outdir build/wheels . > build/sdist.log
	@for python in $(PYTHONS); do \
		echo "building the wheel for $$($$python --version) on $(ARCH)"; \
		$(CROSS) $(PIP) --python "$$(command -v $$python)" wheel --no-deps -w build/wheels \
			$(if $(CROSS),--no-build-isolation,$(CONSTRAINTS:%=--build-constraint %)) \
			build/wheels/*.tar.gz || exit 1; done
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
	@$(REQUIRE) buildah debootstrap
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
	@$(REQUIRE) lintian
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

## Print this release's section of the changelog.
release-notes:
	@awk '/^## / { inside = $$2 == "$(RELEASE)"; next } inside { print; found = 1 } \
		END { exit !found }' CHANGELOG.md || \
		{ echo "CHANGELOG.md has no section for $(RELEASE)" >&2; exit 1; }

# Writes tests/systems/systems.md. SYSTEMS=trixie tests one system.
SYSTEMS ?= bookworm,trixie,testing
## Build the project on fresh Debian 12, 13 and testing systems (30 minutes).
test-systems: setup
	@$(REQUIRE) debootstrap
	@$(RUN) -m tests.systems --only "$(SYSTEMS)"

## Check the style with ruff and the types with mypy.
lint: setup
	@echo "checking style and types"
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .
	@$(BIN)/mypy

## Draw the chart of surviving connections, `status` and `top` from runs of the demo's POP.
pictures: setup
	@$(RUN) -m tools.pictures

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
	$(BIN)/python -W error -m pdoc --docformat google -t tools/pdoc -o $(API) \
		pyxdp_gossip '!pyxdp_gossip.' pyxdp_gossip.gossip '!pyxdp_gossip.gossip.'

# The tests run as root, so a user needs sudo to remove the folders that they have created.
PRODUCTS = build dist bench/build $(VENV) *.egg-info .*_cache .hypothesis .benchmarks
## Remove the virtual environment, the downloads and all build products.
clean:
	rm -rf $(PRODUCTS) 2> /dev/null || $$(sh packages/sudo.sh) rm -rf $(PRODUCTS)
	find pyxdp_gossip \( -name '*.so' -o -name '*.c' -o -name '*.o' \) -delete
