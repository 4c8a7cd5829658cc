name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  STRICT: "1"

# These two jobs run what `.ci/run` runs, except the situations and combinations.
jobs:
  # This is a newcomer's machine: Ubuntu, sudo, and a clone without history.
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15" # The other job has the oldest supported version.
      - run: make test

  test-slow:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 90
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
      - run: XG_CFLAGS=-Werror make setup
      - run: make test-slow
