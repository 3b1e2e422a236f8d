# Format, lints and the gate, for each change.
name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      # Each version of Clippy has new lints.
      - name: Install the toolchain
        run: |
          rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt
          rustup default 1.95
      # Tests with containers need root.
      - run: sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" .ci/run
      - if: failure()
        run: sudo tar -czf test-logs.tar.gz -C target test-logs
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-logs
          path: test-logs.tar.gz
