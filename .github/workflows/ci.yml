# Each change gets the crates' tests, the suite `cluster`, the checks of licences and of the borders between crates, and the lints.
# Each night the whole gate runs with a new seed, the decoders are fuzzed, and the dependencies are checked for advisories.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      seed:
        description: The seed of a nightly run that is to be repeated
        required: false

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # A newer compiler has new lints, so it is changed on purpose.
  RUST: 1.100.1
  CARGO_INCREMENTAL: 0

jobs:
  quick:
    name: Quick tests and lints
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - run: rustup toolchain install "$RUST" --profile minimal --component clippy,rustfmt && rustup default "$RUST"
      - uses: Swatinem/rust-cache@v2
      # The suite `cluster` compares answers with the program sqlite3, and uses curl.
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq --no-install-recommends sqlite3 curl
      - run: .ci/run quick
      - run: .ci/run lints

  gate:
    name: The gate, with a random seed
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The gate needs root on Debian. Its tests mount file systems, create cgroups and start a Docker engine.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The gate builds the last release from its commit.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
      - run: rustup component add clippy rustfmt && git config --global --add safe.directory "$PWD"
      - shell: bash
        env:
          SEED: ${{ inputs.seed }}
        run: |
          export TIDEMARK_SEED=${SEED:-$SRANDOM}
          echo "To repeat this run: TIDEMARK_SEED=$TIDEMARK_SEED .ci/run all" | tee -a "$GITHUB_STEP_SUMMARY"
          .ci/run all

  fuzzing:
    name: Each fuzz target for a minute
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUST" --profile minimal && rustup default "$RUST"
      - run: tests/fuzz/run 60

  advisories:
    name: Advisories of the dependencies
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: .ci/run advisories
