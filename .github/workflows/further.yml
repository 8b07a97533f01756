# This workflow has not run on GitHub; only actionlint has checked it.
name: further stages
on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  stage:
    name: ${{ matrix.stage }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        stage: [docker, failures, variants, topologies, repeats, timed, traefik, guides, swarm, upkeep, install,
          lifecycle, runtimes, vm, oldest, arm64, fuzz, release]
    steps:
      - uses: actions/checkout@8e8c483db84b4bee98b60c0593521ed34d9990e8 # v6
        with:
          # tests/support/earlier builds releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/debian
        with:
          command: .ci/run ${{ matrix.stage }}
