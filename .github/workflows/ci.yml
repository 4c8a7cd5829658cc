name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  # These four jobs together run what `.ci/run` runs on a single machine. GitHub sets CI=true, so
  # Hypothesis draws the same examples in each run.
  make:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: lint
            target: lint
            minutes: 20
          - name: unit tests
            target: test-unit
            minutes: 30
          - name: kernel tests
            target: test-kernel ZEROCOPY=oldest
            minutes: 90
          - name: servers
            target: test-first-day
            minutes: 60
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.minutes }}
    # The set-up installs Debian's packages. The tests load BPF programs and create namespaces.
    container:
      image: debian:12
      options: --privileged --cgroupns=host --init
    steps:
      - name: Install what `make` needs to start
        run: apt-get update && apt-get install -y ca-certificates git make python3
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The upgrade tests build earlier releases from the history.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make ${{ matrix.target }}
