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
        target: [test, test-system, release]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: buildpack-deps:bookworm
      # The system tests create namespaces, loop devices and overlays, whose upper layer cannot be on another overlay.
      options: --init --privileged --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2 # for etc/dev/require-rclone
        if: matrix.target == 'test-system'
      - run: make ${{ matrix.target }}
