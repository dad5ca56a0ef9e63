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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: cargo install --locked cargo-deny --version 0.20.2
      - run: cargo deny --locked --all-features check advisories
