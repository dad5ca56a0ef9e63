# The trials that take too long for every change: `tests/slow` lists them.
name: nightly

on:
  schedule:
    - cron: "41 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  trials:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      # Warnings fail `doc-links` and the builds of `tests/run`, and each version of Rust brings new lints.
      RUSTUP_TOOLCHAIN: 1.95.0
    strategy:
      fail-fast: false
      matrix:
        trial:
          - kills
          - disasters
          - interruptions
          - power-cuts
          - life
          - regroupings
          - harmless-edits
          - vms
          - ten-clusters
          - many-keys
          - comparison
          - kube-proxy
          - kubernetes-provider
          - windows
          - real-k3s
          - survivors-log
          - access
          - saved-plans
          - opentofu
          - rolls
          - at-a-distance
          - far-member
          - broken-route
          - silence
          - preflight
          - gibibyte
          - large-database
          - settling
          - fast-line
          - thin-line
          - clean-line
          - poor-line
          - worlds
          - properties
          - mutants
          - doc-links
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # The runner has conda, which takes the same arguments.
      - run: sudo ln -s "$CONDA/bin/conda" /usr/local/bin/micromamba
        if: startsWith(matrix.trial, 'kube')
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: sudo --preserve-env=RUSTUP_TOOLCHAIN env "PATH=$PATH" "HOME=$HOME" tests/slow ${{ matrix.trial }}

  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      RUSTUP_TOOLCHAIN: 1.95.0
    strategy:
      fail-fast: false
      matrix:
        part: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: sudo --preserve-env=RUSTUP_TOOLCHAIN env "PATH=$PATH" "HOME=$HOME" tests/run --all --partition count:${{ matrix.part }}/12

  other-etcd:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        version: [3.5.30, 3.6.16]
        tests: ["tests/run --more --skip k3s::", tests/slow access]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" ACCEPTANCE_ETCD_VERSION=${{ matrix.version }} ${{ matrix.tests }}

  upgrade:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      # Root builds the release from this clone's history.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" git config --global --add safe.directory '*'
      - run: sudo env "PATH=$PATH" "HOME=$HOME" tests/upgrade 4bdc9982

  same-bytes:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" tests/setup packages
      - run: sudo env "PATH=$PATH" "HOME=$HOME" .release/twice

  examples:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" tests/setup most
      - run: sudo env "PATH=$PATH" "HOME=$HOME" tests/examples

  programs:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" tests/setup packages
      - run: sudo env "PATH=$PATH" "HOME=$HOME" .release/build --targets darwin_arm64,windows_amd64 "$PWD/target/dist"
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: dist
          path: target/dist
          if-no-files-found: error
          retention-days: 7

  other-systems:
    needs: programs
    uses: ./.github/workflows/other-systems.yml

  macos:
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: ./install
      - run: cargo test --locked --no-fail-fast
