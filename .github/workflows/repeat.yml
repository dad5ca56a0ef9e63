# Twenty rounds of the acceptance tests of each change. A round takes up to 50 minutes on two cores.
name: repeat

on:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  rounds:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        machine: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" tests/repeat 2
      - if: failure()
        run: sudo find target/repeat -type f -exec tail -n 400 {} +
