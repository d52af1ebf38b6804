name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        target: [test-system]
        shard: [1/4, 2/4, 3/4, 4/4]
        include:
          - target: test
          - target: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: buildpack-deps:bookworm
      # The system tests create namespaces, loop devices and overlays, whose upper layer cannot be on another overlay.
      options: --init --privileged --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests run earlier releases
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/python
      - uses: actions/setup-go@v7 # for etc/dev/require-restic
        if: matrix.target == 'test-system'
        with:
          go-version: "1.27"
          cache: false
      - run: make ${{ matrix.target }} SHARD=${{ matrix.shard }}
