# This runs the tests that are marked `full`, and the guests. They boot the newest kernels of their
# Debian suites, which can break an unchanged tree. `full-variants` also tests the lowest versions of
# the dependencies, and the BPF objects as the newest clang compiles them. All other tests use the
# newest Python packages, without packages/constraints.txt.
name: Weekly

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        target:
          - lint
          - full-variants ZEROCOPY=oldest
          - test-cluster
          - test-zerocopy
          - test-servers SERVERS=trixie
          - test-servers SERVERS=backports
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: debian:12
      options: --privileged --cgroupns=host --init
    env:
      STRICT: "1"
      STORAGE_DRIVER: vfs # buildah cannot stack its overlay on that of the container.
    steps:
      - name: Install what `make` needs to start
        run: apt-get update && apt-get install -y ca-certificates git make python3
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        if: ${{ !startsWith(matrix.target, 'test-servers') }}
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make ${{ matrix.target }} CONSTRAINTS=
