# The tiers that CI leaves out. They run each week, so that none breaks unnoticed.
name: Tiers on demand
on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      tiers: ${{ steps.list.outputs.tiers }}
      soaks: ${{ steps.list.outputs.soaks }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        shell: bash
        run: |
          tests/run --list on-demand | jq -Rrn '"tiers=\([inputs])"' >>"$GITHUB_OUTPUT"
          week=$(($(date +%s) / (7 * 24 * 3600)))
          {
            echo soak-objects
            echo soak-partitions
            printf 'soak-attacks --share %d/4\n' {1..4}
            printf 'soak-simulator --share %d/8\n' {1..8}
            # Four other shares each week, and so every case within eight weeks.
            for job in 1 2 3 4; do
              echo "soak-faults --share $((week % 8 * 4 + job))/32"
            done
          } | jq -Rrn '"soaks=\([inputs])"' >>"$GITHUB_OUTPUT"

  tier:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        tier: ${{ fromJSON(needs.list.outputs.tiers) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
        with:
          # The tiers upgrades and library build the previous release.
          fetch-depth: 0
      - name: Pull the base image
        if: matrix.tier == 'images'
        run: sudo buildah pull "$(awk '$1 == "FROM" { print $2; exit }' deploy/Dockerfile)"
      - uses: ./.github/actions/tests
        with:
          command: tests/run ${{ matrix.tier }}

  # Each job is meant to take less than an hour on 2 cores, with its builds. The timeout ends one that hangs.
  soak:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        arguments: ${{ fromJSON(needs.list.outputs.soaks) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/tests
        with:
          command: tests/run ${{ matrix.arguments }}
