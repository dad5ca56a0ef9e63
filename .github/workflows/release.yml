# Publishes the release of a tag such as v0.1.0 on GitHub. It needs the secret GPG_PRIVATE_KEY.
# The registries list a release only after the steps in .release/README.md.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    environment: release
    permissions:
      contents: write # the release
      id-token: write # provenance
      attestations: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # The programs for other systems run in emulators (.release/try).
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends qemu-user-static wine64
      - run: sudo --preserve-env=GPG_PRIVATE_KEY,GH_TOKEN env "PATH=$PATH" "HOME=$HOME" .release/publish "$GITHUB_REF_NAME"
        env:
          GPG_PRIVATE_KEY: ${{ secrets.GPG_PRIVATE_KEY }}
          GH_TOKEN: ${{ github.token }}
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-path: |
            target/dist/*.zip
            target/dist/*_sbom.cdx.json
