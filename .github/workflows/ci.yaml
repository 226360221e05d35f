# The suites need root, and a kernel that loads BPF programs. They run in Debian 12, because formatting and
# verifier cost depend on its clang.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  suites:
    runs-on: ubuntu-24.04
    timeout-minutes: 100
    container:
      image: buildpack-deps:bookworm
      options: --privileged --cgroupns=host --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade suite and the interface check need the releases' commits
          persist-credentials: false
      - run: .ci/run
        env:
          CI_BASE: ${{ github.event.pull_request.base.sha }}
          # The checkout belongs to the runner's user, and the container runs as root.
          GIT_CONFIG_COUNT: "1"
          GIT_CONFIG_KEY_0: safe.directory
          GIT_CONFIG_VALUE_0: "*"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: suite-logs
          path: build/suites/*.log
