# shellcheck shell=sh
# Installs the package on standard input. Runs as root. The arguments are its format (deb or archive) and its SHA-256.
#
# Nothing is installed before the whole file has arrived. After that, the script neither reads from the connection nor
# writes to it until the installation has ended, so the loss of the connection does not stop it. The file `pending`
# remains after a failure or a power cut, and makes the next run install again.
set -eu
export LC_ALL=C DEBIAN_FRONTEND=noninteractive PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin"
# needrestart would restart other services of the host.
export NEEDRESTART_SUSPEND=1
umask 022
format=$1
checksum=$2
directory=/var/cache/muster-install
log=$directory/log

fail() {
    echo "$1" >&2
    exit 1
}

apt_install() {
    apt-get install --yes --reinstall --no-remove -o DPkg::Lock::Timeout=300 -o Dpkg::Use-Pty=0 "$package"
}

install_deb() {
    # apt does nothing while dpkg has unfinished work.
    [ "$was_interrupted" = no ] || dpkg --configure --pending || true
    apt_install && return 0
    # The package is unpacked, so the lists are not the cause, and a second attempt would hide the first one's error.
    if dpkg-query --status muster | grep -q '^Status: .* half-configured'; then return 1; fi
    # A new host may have no lists of packages, or outdated ones, and apt needs them for the dependencies.
    apt-get update || true
    apt_install
}

install_archive() {
    # The minimal images of RHEL and its relatives lack these.
    if command -v dnf && ! { command -v tar && command -v nft && command -v cmp; }; then
        dnf install --assumeyes tar nftables diffutils || true
    fi
    mkdir "$work/tree" && tar -C "$work/tree" --strip-components=1 -xzf "$package" && sh "$work/tree/install.sh"
}

check_daemon() {
    muster --host /run/muster/muster.sock info >/dev/null 2>&1 && return 0
    echo "muster: the daemon does not respond at /run/muster/muster.sock; run systemctl enable --now muster"
    return 1
}

mkdir -p "$directory"
# Uploads that a power cut has left.
find "$directory" -maxdepth 1 -name "upload.*" -mtime +0 -exec rm -rf {} +
work=$(mktemp -d "$directory/upload.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap '' HUP
# apt reads the file as another user.
chmod 755 "$work"
package=$work/muster.$format
cat >"$package" 2>/dev/null || fail "cannot write the package to $directory; make room there, and run this command again"
[ "$(sha256sum <"$package" | cut -d " " -f 1)" = "$checksum" ] ||
    fail "the package has not arrived intact, so nothing was installed; run this command again"

# An earlier run whose connection broke may still be installing.
exec 9>"$directory/lock"
flock 9
was_interrupted=no
[ ! -e "$directory/pending" ] || was_interrupted=yes
touch "$directory/pending"
sync "$directory"
if ! ("install_$format" && check_daemon) </dev/null >"$log" 2>&1 9>&-; then
    reason=$(grep -E '^(muster|install.sh): ' "$log" | tail -n 1 | cut -d " " -f 2-)
    # apt's last line blames held packages for a dependency that it cannot get.
    [ -n "$reason" ] || reason=$(sed -n 's/.* Depends: \([^ ]*\) .*/apt cannot install \1/p' "$log" | tail -n 1)
    fail "the installation failed (${reason:-$(tail -n 1 "$log")}); see $log there, and run this command again after the repair"
fi
rm "$directory/pending"
