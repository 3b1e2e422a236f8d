# A tag such as v0.4.0 builds the packages and attaches them to a draft release.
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
    runs-on: macos-14
    steps:
      - uses: actions/checkout@v4
      - name: Build the command line
        run: |
          cargo build --locked --profile dist --package muster-client
          cp target/dist/muster-client muster
          tar -czf "muster-client-${GITHUB_REF_NAME#v}-macos-arm64.tar.gz" muster LICENSE
      - uses: actions/upload-artifact@v4
        with:
          name: client
          path: muster-client-*.tar.gz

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
