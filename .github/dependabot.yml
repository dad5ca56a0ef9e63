# New versions of crates and actions, each week. `tests/run` and deny.toml judge them.
version: 2
updates:
  - package-ecosystem: cargo
    directories: ["/", "/tests/fuzz"]
    schedule:
      interval: weekly
    groups:
      compatible:
        update-types: [minor, patch]
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: weekly
