name: Weekly

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  newest:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: buildpack-deps:bookworm
      # See ci.yml.
      options: --init --privileged --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2 # for etc/dev/require-rclone
      - run: make test-newest

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: buildpack-deps:bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make audit
