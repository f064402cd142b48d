name: CI
on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/tests
        with:
          # A job that reaches its own time limit is cancelled, and saves no cache.
          command: timeout --kill-after=1m 80m .ci/run
          cache: ${{ github.ref == 'refs/heads/main' }}

  # These tiers would leave the job above too little of its time.
  kubernetes:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/tests
        with:
          command: tests/run ci-kubernetes

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - id: rust
        run: echo "version=$(<.rust-version)" >>"$GITHUB_OUTPUT"
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          rust-version: ${{ steps.rust.outputs.version }}
          command: check
          command-arguments: bans licenses sources advisories
