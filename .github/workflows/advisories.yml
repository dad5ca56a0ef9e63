# Whether a crate that the program is made of has a known vulnerability, or is unmaintained. Each day, and when the crates change.
name: advisories

on:
  schedule:
    - cron: "17 5 * * *"
  pull_request:
    paths: [Cargo.lock, deny.toml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - run: cargo install --locked cargo-deny --version 0.20.2
      - run: cargo deny --locked --all-features check advisories
