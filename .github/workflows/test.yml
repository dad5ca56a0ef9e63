# Everything that has to pass before a change is merged. Each step is a script that runs on any Debian or Ubuntu machine too.
name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # The lints, and the tests that need no lab. It runs on main too, since pull requests start from main's cache.
  quick:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    env:
      # Warnings fail the run, and each version of Rust brings new lints.
      RUSTUP_TOOLCHAIN: 1.95.0
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_DEV_DEBUG: 0
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/terraform-provider-etcd
            target
          key: quick-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'tests/setup') }}
          restore-keys: quick-${{ env.RUSTUP_TOOLCHAIN }}-
      - run: tests/setup packages
      # Without root and without CI, the script leaves out the lab.
      - run: env -u CI tests/run

  everything:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      RUSTUP_TOOLCHAIN: 1.95.0
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # The lab needs root.
      - run: sudo --preserve-env=RUSTUP_TOOLCHAIN env "PATH=$PATH" "HOME=$HOME" CI=true tests/run --more

  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: tests/msrv
