name: CI
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/kubernetes/go.mod
          cache: false
      # Kubernetes programs, cargo's downloads and its builds
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/overlay-tests/programs
            ~/.cargo/registry
            target
          key: tests-${{ hashFiles('Cargo.lock', 'tests/kubernetes/**/go.sum') }}
          restore-keys: tests-
      # As root, for the tests on a Kubernetes node and for missing packages
      - run: sudo env "PATH=$PATH" "HOME=$HOME" tests/run

  dependencies:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check bans licenses sources advisories
