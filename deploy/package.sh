#!/bin/bash
# Builds the Debian package and the archive with install.sh, for each architecture, and their checksums.
set -euo pipefail
umask 022

usage() {
    cat <<'TEXT'
usage: package.sh [options]

  --arch NAME      amd64 or arm64; can be repeated (default: this machine's, and the other one if its toolchain is present)
  --profile NAME   Cargo's profile (default: dist)
  --binary PATH    package this binary and build nothing
  --fast           for tests: leave out the man pages and lintian, and compress little
  --out DIR        where the files go (default: target/dist)
  -h, --help       this text

Needs dpkg-deb, readelf and the static C library (libc6-dev). The other architecture needs Rust's standard library for it,
its gcc (gcc-aarch64-linux-gnu, libc6-dev-arm64-cross) and qemu-user-static. The package is checked with lintian where
that is installed. CARGO and RUSTC choose another Rust toolchain.
TEXT
}

say() { printf '%s\n' "$*"; }
fail() { printf 'package.sh: %s\n' "$*" >&2; exit 1; }
misused() { printf 'package.sh: %s\n' "$*" >&2; usage >&2; exit 2; }

deploy=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
repository=${deploy%/*}
target_dir=$(realpath -m -- "${CARGO_TARGET_DIR:-$repository/target}")
maintainer=${MUSTER_MAINTAINER:-The Muster authors <maintainers@muster.invalid>}
units=(muster.service muster-shutdown.service run-muster.secrets.mount muster.slice muster-backup.service)
architectures=()
profile=dist
given_binary=
fast=
out=$target_dir/dist

while [ $# -gt 0 ]; do
    case $1 in
        --arch | --profile | --binary | --out)
            [ $# -ge 2 ] || misused "$1 needs a value"
            case $1 in
                --arch)
                    [[ $2 == amd64 || $2 == arm64 ]] || misused "--arch must be amd64 or arm64, not $2"
                    architectures+=("$2") ;;
                --profile) profile=$2 ;;
                --binary) given_binary=$(realpath -m -- "$2") ;;
                --out) out=$(realpath -m -- "$2") ;;
            esac
            shift ;;
        --fast) fast=yes ;;
        -h | --help) usage; exit 0 ;;
        *) misused "unknown option $1" ;;
    esac
    shift
done
[ -z "$given_binary" ] || [ ${#architectures[@]} -eq 0 ] || misused "--binary has its own architecture; leave --arch out"

machine_of() { case $1 in amd64) say x86_64 ;; arm64) say aarch64 ;; esac; }
is_native() { [ "$(machine_of "$1")" = "$(uname -m)" ]; }
is_static() { ! readelf --dynamic -- "$1" | grep NEEDED >/dev/null; }

architecture_of() {
    case $(LC_ALL=C readelf --file-header -- "$1" 2>/dev/null) in
        *X86-64*) say amd64 ;;
        *AArch64*) say arm64 ;;
        *) fail "$1 is not a binary for amd64 or arm64; name the muster binary" ;;
    esac
}

# Prints the first thing that a build for this architecture lacks.
missing_for() {
    local machine libraries
    machine=$(machine_of "$1")
    libraries=$(cd "$repository" && "${RUSTC:-rustc}" --print target-libdir --target "$machine-unknown-linux-gnu")
    if [ ! -d "$libraries" ]; then
        say "Rust's standard library (rustup target add $machine-unknown-linux-gnu)"
    elif is_native "$1"; then
        return 0
    elif ! command -v "$machine-linux-gnu-gcc" >/dev/null; then
        say "$machine-linux-gnu-gcc (apt install gcc-${machine/_/-}-linux-gnu libc6-dev-$1-cross)"
    elif ! command -v "qemu-$machine-static" >/dev/null; then
        say "qemu-$machine-static (apt install qemu-user-static)"
    fi
}

# Sets `binary`. With --target, Cargo does not apply the flags to build scripts and macros, which cannot be static.
build() {
    local machine triple settings=() flags="-C target-feature=+crt-static"
    machine=$(machine_of "$1")
    triple=$machine-unknown-linux-gnu
    is_native "$1" || settings+=(--config "target.$triple.linker='$machine-linux-gnu-gcc'")
    # A static binary for arm64 has a fixed address anyway. Position-independent code would overflow the small GOT that
    # the C library is compiled for.
    [ "$1" != arm64 ] || flags+=" -C relocation-model=static"
    (cd "$repository" && RUSTFLAGS="${RUSTFLAGS:-} $flags" "${CARGO:-cargo}" build --locked \
        --package muster --no-default-features \
        --profile "$profile" --target "$triple" --target-dir "$target_dir" "${settings[@]}")
    binary=$target_dir/$triple/$profile/muster
    [ "$profile" != dev ] || binary=$target_dir/$triple/debug/muster
    is_static "$binary" || fail "$binary is not static; unset CARGO_ENCODED_RUSTFLAGS"
}

muster() {
    if is_native "$architecture"; then "$binary" "$@"; else "qemu-$(machine_of "$architecture")-static" "$binary" "$@"; fi
}

# write_pages DIRECTORY SUMMARY WORD...: the man pages of a command and of those below it.
write_pages() {
    local directory=$1 summary=$2 name=muster help commands command text related=
    shift 2
    for command; do related+=" $name" name+=-$command; done
    help=$(muster "$@" --help)
    # One line for each command: its name and its summary, which the help may have wrapped.
    commands=$(awk '/^(C|[A-Z].* c)ommands:$/ { on = 1; next } /^$/ { on = 0 }
        on { printf "%s", (/^  [a-z]/ ? "\n" : " "); $1 = $1; printf "%s", $0 }' <<<"$help" | sed '/^$/d; /^help /d; s/ \[alias.*//')
    while read -r command text; do
        [ -n "$command" ] || continue
        related+=" $name-$command"
        write_pages "$directory" "$text" "$@" "$command" </dev/null
    done <<<"$commands"
    awk -v name="$name" -v summary="$summary" -v version="$version" -v related="$related" \
        -v date="$(date -u -d "@$SOURCE_DATE_EPOCH" +%F)" -f "$deploy/package/man.awk" <<<"$help" | gzip -9n >"$directory/$name.1.gz"
}

write_documents() {
    local share=$1
    mkdir -p "$share"/{man/man1,bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
    [ -n "$fast" ] || write_pages "$share/man/man1" "run services on a cluster of a few hosts"
    # The manual keeps the layout of the repository, which its links rely on.
    mkdir -p "$share/doc/muster"
    tar -C "$deploy/.." --mode=go=u,go-w -c README.md docs deploy/RUNBOOK.md deploy/grafana-dashboard.json |
        tar -C "$share/doc/muster" --no-same-owner -x
    copy_examples "$share/doc/muster/deploy"
    muster completion bash >"$share/bash-completion/completions/muster"
    muster completion zsh >"$share/zsh/site-functions/_muster"
    muster completion fish >"$share/fish/vendor_completions.d/muster.fish"
}

# The secrets of a local deployment of the shop stay out.
copy_examples() { tar -C "$deploy" --exclude=secrets --mode=go=u,go-w -c examples | tar -C "$1" --no-same-owner -x; }

make_archive() {
    local name=muster-$version-linux-$architecture
    local tree=$work/$name
    install -D -m 0755 "$binary" "$tree/muster"
    install -m 0755 "$deploy/install.sh" "$tree"
    (cd "$deploy" && install -m 0644 "${units[@]}" muster-backup.timer setup.sh daemon.env {engine,modules,sysctl}.conf ../LICENSE "$tree")
    cp -R "$work/share" "$tree"
    copy_examples "$tree"
    tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "$name" |
        gzip -n ${fast:+--fast} >"$work/$name.tar.gz"
    mv "$work/$name.tar.gz" "$out"
}

# Replaces the placeholders in a file of deploy/package.
fill() {
    sed -e "s|@VERSION@|$version|; s|@ARCH@|$architecture|; s|@MAINTAINER@|$maintainer|; s|@SIZE@|$size|g" \
        -e "s|@UNITS@|${units[*]}|" "$deploy/package/$1"
}

make_deb() {
    local tree=$work/deb deb=muster_${version}_$architecture.deb file size
    local doc=$tree/usr/share/doc/muster unit_dir=$tree/usr/lib/systemd/system
    mkdir -p "$tree/DEBIAN" "$doc" "$unit_dir" "$tree/usr/share/muster"
    install -D -m 0755 "$binary" "$tree/usr/bin/muster"
    for file in "${units[@]}" muster-backup.timer; do
        sed 's|/usr/local/bin/muster|/usr/bin/muster|g' "$deploy/$file" >"$unit_dir/$file"
    done
    install -m 0644 "$deploy"/{setup.sh,engine.conf,daemon.env} "$tree/usr/share/muster"
    install -D -m 0644 "$deploy/modules.conf" "$tree/usr/lib/modules-load.d/muster.conf"
    install -D -m 0644 "$deploy/sysctl.conf" "$tree/usr/lib/sysctl.d/10-muster.conf"
    install -D -m 0644 "$deploy/package/lintian-overrides" "$tree/usr/share/lintian/overrides/muster"
    cp -R "$work/share" "$tree/usr"
    mv "$tree"/usr/share/zsh/{site-functions,vendor-completions}
    install -m 0644 "$deploy/package/copyright" "$doc"
    # Debian has a fixed place for examples.
    mv "$doc/deploy/examples" "$doc"
    ln -s ../examples "$doc/deploy/examples"
    printf 'muster (%s) stable; urgency=medium\n\n  * Release %s. The commits of the repository list the changes.\n\n -- %s  %s\n' \
        "$version" "$version" "$maintainer" "$(date -u -R -d "@$SOURCE_DATE_EPOCH")" | gzip -9n >"$doc/changelog.gz"

    size=$(du -sk "$tree/usr" | cut -f1)
    fill control >"$tree/DEBIAN/control"
    for file in preinst postinst prerm postrm; do
        fill "$file" >"$tree/DEBIAN/$file"
        chmod 0755 "$tree/DEBIAN/$file"
    done
    (cd "$tree" && find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum >DEBIAN/md5sums)
    # dpkg of Debian 11 does not read zstd, the default of Ubuntu.
    local compression=xz
    [ -z "$fast" ] || compression=none
    dpkg-deb --root-owner-group "-Z$compression" --build "$tree" "$work/$deb" >/dev/null

    if [ -n "$fast" ]; then
        say "note: $deb is for tests; lintian was not run"
    elif ! is_static "$binary"; then
        say "note: $binary is not static, so the package suits only hosts with this machine's libraries; lintian was not run"
    elif command -v lintian >/dev/null; then
        lintian --allow-root --fail-on error,warning "$work/$deb" || fail "lintian rejects $deb"
        say "lintian accepts $deb"
    else
        say "note: lintian is not installed, so $deb was not checked"
    fi
    mv "$work/$deb" "$out"
}

package() {
    architecture=$(architecture_of "$binary")
    [[ $(muster --version 2>/dev/null) =~ ^muster\ ([0-9][0-9A-Za-z.]*)$ ]] ||
        fail "$binary does not run here as muster; another architecture needs qemu-user-static"
    version=${BASH_REMATCH[1]}
    work=$scratch/$architecture
    write_documents "$work/share"
    make_archive
    make_deb
}

for tool in dpkg-deb readelf; do
    command -v "$tool" >/dev/null || fail "there is no $tool; install the packages dpkg and binutils"
done
if [ -n "$given_binary" ]; then
    [ -f "$given_binary" ] || fail "there is no $given_binary; leave --binary out to build it"
elif [ ${#architectures[@]} -gt 0 ]; then
    for architecture in "${architectures[@]}"; do
        missing=$(missing_for "$architecture")
        [ -z "$missing" ] || fail "$architecture needs $missing"
    done
else
    for architecture in amd64 arm64; do
        missing=$(missing_for "$architecture")
        if [ -z "$missing" ]; then architectures+=("$architecture"); else say "note: $architecture is left out; it needs $missing"; fi
    done
    [ ${#architectures[@]} -gt 0 ] || fail "this machine builds neither amd64 nor arm64; install one of the toolchains above"
fi

if commit=$(git -C "$repository" rev-parse --short=12 HEAD 2>/dev/null) && [ -e "$repository/.git" ]; then
    git -C "$repository" diff --quiet HEAD || commit+=-dirty
    export MUSTER_COMMIT=${MUSTER_COMMIT:-$commit}
    : "${SOURCE_DATE_EPOCH:=$(git -C "$repository" log -1 --format=%ct)}"
fi
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(date +%s)}

scratch=$(mktemp -d)
trap 'rm -rf -- "$scratch"' EXIT
mkdir -p -- "$out"
if [ -n "$given_binary" ]; then
    binary=$given_binary
    package
fi
for wanted in "${architectures[@]}"; do
    build "$wanted"
    package
done

cd "$out"
sha256sum -- "muster_${version}_"*.deb "muster-$version-linux-"*.tar.gz >SHA256SUMS
say "in $out:"
du -h -- "muster_${version}_"*.deb "muster-$version-linux-"*.tar.gz SHA256SUMS
