#!/bin/bash
# Packs a built command line as the release's archive muster-client-VERSION-PLATFORM.tar.gz, which action.sh downloads.
set -euo pipefail

if [ $# -ne 3 ]; then
    echo "usage: package-client.sh BINARY linux-amd64|linux-arm64|macos-arm64 DIRECTORY" >&2
    exit 2
fi
binary=$1
platform=$2
out=$3

version=$("$binary" --version)
tree=$(mktemp -d)
trap 'rm -rf -- "$tree"' EXIT
install -m 0755 "$binary" "$tree/muster"
install -m 0644 "$(dirname -- "$0")/../LICENSE" "$tree"
mkdir -p -- "$out"
tar -czf "$out/muster-client-${version##* }-$platform.tar.gz" -C "$tree" muster LICENSE
