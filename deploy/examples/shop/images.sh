#!/bin/sh
# Builds the images of the shop from Debian packages. No registry is read.
#
#     images.sh OUT [NAME...]      writes OUT/NAME.tar, archives for `muster image push --archive`
#
# Needs root, mmdebstrap, buildah, and the Debian sources of this host. Variables:
#     PREFIX    start of the images' names, as in compose.yml (default: shop)
#     PUSH=1    also pushes each image to the registry that PREFIX names, without checking TLS
#     TRAEFIK   a traefik binary (default: the one in PATH; without one, that image is left out)
#     SUITE     the Debian release (default: bookworm; patroni always gets trixie)
set -eu
mkdir -p "${1:?usage: images.sh OUT [NAME...]}"
out=$(cd "$1" && pwd)
shift
sources=$(cd "$(dirname "$0")/images" && pwd)
prefix=${PREFIX:-shop}
traefik=${TRAEFIK:-$(command -v traefik || true)}
[ $# -gt 0 ] || set -- postgres patroni redis nginx api worker ${traefik:+traefik}

b() { buildah --root "$out/store" --runroot "$out/run" --storage-driver overlay "$@"; }

build() { # FOLDER NAME:TAG ARCHIVE [FLAG...]
    folder=$1 image=$prefix/$2 archive=$out/$3.tar
    shift 3
    b build --layers --format docker --isolation chroot --pull-never --tag "$image" "$@" "$folder"
    rm -f "$archive"
    b push --quiet "$image" "docker-archive:$archive:$image"
    [ -z "${PUSH:-}" ] || b push --quiet --tls-verify=false "$image" "docker://$image"
}

base() { # SUITE IMAGE
    if b inspect --type image "$2" >/dev/null 2>&1; then return; fi
    mmdebstrap --variant=apt --include=gosu,curl,iputils-ping,libcap2-bin,passwd,procps \
        --aptopt='Acquire::Check-Valid-Until "false"' --aptopt='APT::Install-Recommends "false"' \
        --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' \
        "$1" "$out/base.tar"
    container=$(b from scratch)
    b add --quiet "$container" "$out/base.tar" /
    b config --env PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin --cmd bash "$container"
    b commit --quiet --rm --format docker "$container" "$2"
    rm "$out/base.tar"
}

base "${SUITE:-bookworm}" localhost/base
for name; do
    case $name in
    api) # 3.0.0 is the bad release: it needs a column that no migration adds
        for version in 1.0.0 2.0.0 3.0.0; do
            build "$sources/api" "api:$version" "api-$version" --build-arg VERSION=$version
        done ;;
    patroni)
        base trixie localhost/trixie
        build "$sources/../../postgres" patroni:1.0.0 patroni --build-arg BASE=localhost/trixie ;;
    traefik)
        mkdir -p "$out/traefik" && cp "$traefik" "$out/traefik/traefik"
        build "$out/traefik" traefik:1.0.0 traefik --file "$sources/traefik/Dockerfile" ;;
    *) build "$sources/$name" "$name:1.0.0" "$name" ;;
    esac
done
