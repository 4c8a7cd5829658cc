# The guests boot the newest kernels of their Debian suites, which can break an unchanged tree.
name: Guests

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
        target: [test-zerocopy, test-servers SERVERS=trixie, test-servers SERVERS=backports]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: debian:12
      options: --privileged --cgroupns=host --init
    steps:
      - name: Install what `make` needs to start
        run: apt-get update && apt-get install -y ca-certificates git make python3
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make ${{ matrix.target }}
