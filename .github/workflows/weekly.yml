name: Weekly

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        shard: [1/8, 2/8, 3/8, 4/8, 5/8, 6/8, 7/8, 8/8]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: buildpack-deps:bookworm
      # See ci.yml.
      options: --init --privileged --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests run earlier releases
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/python
      - uses: actions/setup-go@v7 # for etc/dev/require-restic
        with:
          go-version: "1.27"
          cache: false
      - run: make test-full SHARD=${{ matrix.shard }}

  newest:
    strategy:
      fail-fast: false
      matrix:
        shard: [1/2, 2/2]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: buildpack-deps:bookworm
      # See ci.yml.
      options: --init --privileged --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests run earlier releases
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/python
      - uses: actions/setup-go@v7 # for etc/dev/require-restic
        with:
          go-version: "1.27"
          cache: false
      - run: make test-newest SHARD=${{ matrix.shard }}

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: buildpack-deps:bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/python
      - run: make audit
