# A tag such as v0.4.0 builds the packages and the clients, and attaches them to a draft release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: Install the toolchains
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends lintian gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static
          rustup target add aarch64-unknown-linux-gnu
      - name: Build the packages
        run: deploy/package.sh --arch amd64 --arch arm64 --out packages
      - name: Compare the version with the tag
        run: test -f "packages/muster_${GITHUB_REF_NAME#v}_amd64.deb"
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: packages/muster*

  client:
    strategy:
      matrix:
        include:
          # The clients for Linux are static, so they run in any CI image. deploy/package.sh explains the flag for arm64.
          - runner: ubuntu-24.04
            platform: linux-amd64
            target: x86_64-unknown-linux-gnu
            rustflags: -C target-feature=+crt-static
          - runner: ubuntu-24.04-arm
            platform: linux-arm64
            target: aarch64-unknown-linux-gnu
            rustflags: -C target-feature=+crt-static -C relocation-model=static
          - runner: macos-15
            platform: macos-arm64
            target: aarch64-apple-darwin
            rustflags: ""
    runs-on: ${{ matrix.runner }}
    env:
      PLATFORM: ${{ matrix.platform }}
      TARGET: ${{ matrix.target }}
      RUSTFLAGS: ${{ matrix.rustflags }}
    steps:
      - uses: actions/checkout@v4
      - name: Build the command line
        run: |
          cargo build --locked --profile dist --package muster-client --target "$TARGET"
          deploy/package-client.sh "target/$TARGET/dist/muster-client" "$PLATFORM" packages
      - uses: actions/upload-artifact@v4
        with:
          name: client-${{ matrix.platform }}
          path: packages/muster-client-*.tar.gz

  release:
    needs: [packages, client]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum -- muster* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --generate-notes -- muster* SHA256SUMS
