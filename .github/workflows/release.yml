# Publishes the release of a tag such as v0.1.0 on GitHub. It needs the secret GPG_PRIVATE_KEY.
# The registries list a release only after the steps in .release/README.md.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    environment: release
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # The programs for other systems run in emulators (.release/try).
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends qemu-user-static wine64
      - run: sudo --preserve-env=GPG_PRIVATE_KEY env "PATH=$PATH" "HOME=$HOME" .release/publish --prepare "$GITHUB_REF_NAME"
        env:
          GPG_PRIVATE_KEY: ${{ secrets.GPG_PRIVATE_KEY }}
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: dist
          path: target/dist
          if-no-files-found: error
          retention-days: 7

  other-systems:
    needs: build
    uses: ./.github/workflows/other-systems.yml

  publish:
    needs: other-systems
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write # the release
      id-token: write # provenance
      attestations: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist
          path: target/dist
      - run: .release/publish --upload "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-path: |
            target/dist/*.zip
            target/dist/*_sbom.cdx.json
