# These fixtures hold disposable private keys: those of lab servers that no longer exist, and input for a parser.
paths-ignore:
  - "tests/fixtures/**"
  - "tests/fuzz/seeds/**"
