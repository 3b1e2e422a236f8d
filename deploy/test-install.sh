#!/bin/sh
# Runs install.sh and the package's preinst on a scratch tree, with a fake binary. Needs no root.
set -eu

here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
scratch=$(mktemp -d)
trap 'rm -rf -- "$scratch"' EXIT
tree=$scratch/tree
binary=$scratch/muster

broken() { printf 'test-install.sh: %s\n' "$*" >&2; exit 1; }
install() { "$here/install.sh" --destdir "$tree" --prefix /opt/muster "$@" >"$scratch/out" 2>&1; }
says() { grep -q -- "$1" "$scratch/out" || broken "no \"$1\" in: $(cat "$scratch/out")"; }
rejects() {
    code=$1 words=$2
    shift 2
    got=0
    install "$@" || got=$?
    [ "$got" -eq "$code" ] || broken "exit code $got instead of $code for: $*"
    says "$words"
}

printf '#!/bin/sh\nexit 0\n' >"$binary"
chmod +x "$binary"

rejects 1 'there is no .*/absent' --binary "$scratch/absent"
rejects 2 'needs a value' --binary
rejects 2 'unknown option --frobnicate' --frobnicate
rejects 2 'absolute path' --prefix opt
rejects 2 'must be docker or embedded' --engine podman
rejects 2 'goes with --uninstall' --purge
chmod -x "$binary"
rejects 1 'cannot be executed' --binary "$binary"
chmod +x "$binary"
[ ! -e "$tree" ] || broken "a rejected install left something behind"

install --binary "$binary"
cmp -s "$binary" "$tree/opt/muster/bin/muster" || broken "the binary is not in place"
grep -q '^ExecStart=/opt/muster/bin/muster daemon ' "$tree/etc/systemd/system/muster.service" || broken "the unit runs another binary"
grep -q ' /opt/muster/bin/muster ' "$tree/etc/systemd/system/muster-shutdown.service" || broken "the shutdown runs another binary"
wanted=$(sed -n 's/^Wants=\(.*muster.*\)/\1/p' "$here/muster.service")
for unit in $wanted; do
    [ -f "$tree/etc/systemd/system/$unit" ] || broken "$unit is not installed"
done
[ "$(stat -c %a "$tree/var/lib/muster")" = 700 ] || broken "the daemon's directory is open to others"

echo 'MUSTER_DAEMON_ARGS=--mine' >"$tree/etc/muster/daemon.env"
install --binary "$binary"
says 'everything was in place already'

# Nothing in this tree looks like Docker Engine.
drop_in=$tree/etc/systemd/system/muster.service.d/engine.conf
[ -e "$drop_in" ] || broken "containers would inherit the daemon's sandbox"
for setting in $(sed -n '/^NoNewPrivileges=/,/^$/ s/^\([A-Za-z]*\)=.*/\1/p' "$here/muster.service"); do
    grep -q "^$setting=" "$drop_in" || broken "engine.conf does not take back $setting="
done
options() { grep '^MUSTER_DAEMON_ARGS=' "$tree/etc/muster/daemon.env"; }
install --binary "$binary" --engine docker
[ ! -e "$drop_in" ] || broken "the sandbox is still off"
[ "$(options)" = 'MUSTER_DAEMON_ARGS=--engine docker --mine' ] || broken "wrong options: $(options)"
install --binary "$binary"
says 'everything was in place already'
install --binary "$binary" --engine embedded
[ -e "$drop_in" ] || broken "the sandbox is still on"
[ "$(options)" = 'MUSTER_DAEMON_ARGS=--engine embedded --mine' ] || broken "wrong options: $(options)"
if command -v systemd-analyze >/dev/null 2>&1; then
    # It also checks for the binary at its final place, and for units of the host.
    systemd-analyze --man=no verify "$tree/etc/systemd/system/muster.service" >"$scratch/out" 2>&1 || true
    ! grep "^$tree/.*:[0-9]*: " "$scratch/out" || broken "systemd does not understand these lines"
fi

echo '# another version' >>"$binary"
install --binary "$binary"
cmp -s "$binary" "$tree/opt/muster/bin/muster" || broken "the binary was not replaced"
grep -q -- --mine "$tree/etc/muster/daemon.env" || broken "the operator's settings were overwritten"

# preinst SIZE_KIB
preinst() {
    sed "s/@UNITS@/muster.service muster-backup.service/; s/@SIZE@/$1/" "$here/package/preinst" >"$scratch/preinst"
    DPKG_ROOT=$tree sh "$scratch/preinst" install >"$scratch/out" 2>&1
}
mkdir -p "$tree/usr"
! preinst 1 || broken "the package accepts a unit of install.sh"
says "run .rm $tree/etc/systemd/system/muster.service. and"
mv "$tree/etc/systemd/system/muster.service" "$scratch/unit"
preinst 1 || broken "the package rejects a clean host: $(cat "$scratch/out")"
! preinst 1000000000000000 || broken "the package accepts a disk that is too small"
says 'make room'
mv "$scratch/unit" "$tree/etc/systemd/system/muster.service"

package_unit=$tree/usr/lib/systemd/system/muster.service
mkdir -p "${package_unit%/*}"
: >"$package_unit"
rejects 1 'the package muster is installed' --binary "$binary"
rejects 1 'apt remove muster' --uninstall
rm "$package_unit"

install --uninstall
[ ! -e "$tree/opt/muster/bin/muster" ] || broken "the binary is still there"
[ -d "$tree/var/lib/muster" ] || broken "the daemon's directory went without --purge"
mkdir -p "$tree/var/lib/muster/member"
echo '{ "engine": { "kind": "embedded" } }' >"$tree/var/lib/muster/member/node.json"
echo 'MUSTER_DAEMON_ARGS=' >"$tree/etc/muster/daemon.env"
: >"$tree/etc/systemd/system/muster.service"
install --binary "$binary"
[ -e "$drop_in" ] || broken "a node with the embedded engine got the sandbox"

# Only the archive has the manual beside the script.
archive=$scratch/archive manual=$tree/opt/muster/share/doc/muster
cp -R "$here" "$archive"
pages='docs/status.md deploy/grafana-dashboard.json deploy/examples/shop/compose.yml'
for page in $pages; do
    mkdir -p "$archive/share/doc/muster/${page%/*}"
    : >"$archive/share/doc/muster/$page"
done
(here=$archive && install --binary "$binary")
for page in $pages; do
    [ -f "$manual/$page" ] || broken "the manual lacks $page"
done

install --uninstall --purge
[ ! -e "$manual" ] || broken "the manual is still there"
[ ! -e "$tree/var/lib/muster" ] || broken "the daemon's directory is still there"
install --uninstall
[ -z "$(find "$tree" ! -type d)" ] || broken "left behind: $(find "$tree" ! -type d)"
echo "install.sh: all checks passed"
