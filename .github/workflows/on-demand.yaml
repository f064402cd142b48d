# The tiers that CI leaves out. They run each week, so that none breaks unnoticed, and before a release.
name: Tiers on demand
on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      tiers: ${{ steps.list.outputs.tiers }}
    steps:
      - uses: actions/checkout@v6
      - id: list
        shell: bash
        run: tests/run --list on-demand | jq -Rrn '"tiers=\([inputs])"' >>"$GITHUB_OUTPUT"

  tier:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        tier: ${{ fromJSON(needs.list.outputs.tiers) }}
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          # The tiers upgrades and library build released commits.
          fetch-depth: 0
      - uses: ./.github/actions/tests
        with:
          command: tests/run ${{ matrix.tier }}
