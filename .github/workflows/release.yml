name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # Packages that are built on the oldest supported Debian work on all newer ones.
    container:
      image: debian:12
      options: --privileged --init
    env:
      STORAGE_DRIVER: vfs # buildah cannot stack its overlay on that of the container.
    steps:
      - name: Install what `make` needs to start
        run: apt-get update && apt-get install -y ca-certificates gh git make python3
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The version has the number of commits.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make -s release-notes > "$RUNNER_TEMP/notes.md"
      - run: make release TAG="$GITHUB_REF_NAME"
      - run: gh release create "$GITHUB_REF_NAME" --draft --notes-file "$RUNNER_TEMP/notes.md" dist/*/*
        env:
          GH_TOKEN: ${{ github.token }}
