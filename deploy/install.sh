#!/bin/sh
# Installs the muster binary and its systemd units on this host, or takes them away again.
# Running it twice is the same as running it once; running it with another binary is the upgrade.
set -eu
umask 022

usage() {
    cat <<'TEXT'
usage: install.sh [options]

  --binary PATH   the muster binary (default: the one beside this script, or the newer of target/dist/muster and
                  target/release/muster)
  --engine NAME   what runs containers here, docker or embedded (default: as it was; at first, Docker Engine if it is there)
  --prefix DIR    where bin/muster goes (default: /usr/local)
  --destdir DIR   put everything under DIR and start nothing (default: $DESTDIR)
  --no-start      install, and neither start nor restart the daemon
  --uninstall     stop the daemon and remove what was installed; its data and containers stay
  --purge         with --uninstall: remove /var/lib/muster and /etc/muster too, with all volumes of the embedded engine;
                  keys of backups (/etc/muster/*.key) stay
  -h, --help      this text
TEXT
}

fail() { printf 'install.sh: %s\n' "$*" >&2; exit 1; }
misused() { printf 'install.sh: %s\n' "$*" >&2; usage >&2; exit 2; }

here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
binary=
wanted_engine=
prefix=/usr/local
destdir=${DESTDIR:-}
start=yes
action=install
purge=no

while [ $# -gt 0 ]; do
    case $1 in
        --binary | --engine | --prefix | --destdir)
            [ $# -ge 2 ] || misused "$1 needs a value"
            case $1 in
                --binary) binary=$2 ;;
                --engine) wanted_engine=$2 ;;
                --prefix) prefix=$2 ;;
                --destdir) destdir=$2 ;;
            esac
            shift ;;
        --no-start) start=no ;;
        --uninstall) action=uninstall ;;
        --purge) purge=yes ;;
        -h | --help) usage; exit 0 ;;
        *) misused "unknown option $1" ;;
    esac
    shift
done

case $wanted_engine in '' | docker | embedded) ;; *) misused "--engine must be docker or embedded, not $wanted_engine" ;; esac
case $prefix in /*) ;; *) misused "--prefix must be an absolute path, not $prefix" ;; esac
# The path goes into the unit, where a space would terminate it and a % means something.
case $prefix in *[!A-Za-z0-9/._-]*) misused "--prefix may have letters, digits and / . _ - only" ;; esac
case $destdir in '' | /*) ;; *) misused "--destdir must be an absolute path, not $destdir" ;; esac
[ "$purge" = no ] || [ "$action" = uninstall ] || misused "--purge goes with --uninstall"

# muster.service starts the next two, and Docker Engine the slice.
units='muster.service muster-shutdown.service run-muster.secrets.mount muster.slice'
for file in $units setup.sh engine.conf modules.conf sysctl.conf daemon.env; do
    [ -f "$here/$file" ] || fail "$file is not beside install.sh; copy the whole directory"
done
root=$destdir
# shellcheck source=deploy/setup.sh
. "$here/setup.sh"

command_path=$prefix/bin/muster
target_binary=$destdir$command_path
unit_dir=$destdir/etc/systemd/system
target_unit=$unit_dir/muster.service
package_unit=$destdir/usr/lib/systemd/system/muster.service
# Arguments of the process beside each container of the embedded engine, before the container's directory.
shims='container-process run '
modules=$destdir/etc/modules-load.d/muster.conf
switches=$destdir/etc/sysctl.d/10-muster.conf
share=$destdir$prefix/share

# A destdir is another machine's tree, so nothing is started or stopped for it.
runs_here() { [ -z "$destdir" ]; }

check_host() {
    runs_here || return 0
    [ "$(uname -s)" = Linux ] || fail "muster runs on Linux, this is $(uname -s)"
    [ "$(id -u)" -eq 0 ] || fail "this needs root; run it with sudo, or with --destdir"
}

# put MODE FILE TARGET: whole or not at all, also under a daemon that runs the old one. Says whether it changed.
changed=no
staged=
put() {
    if [ -f "$3" ] && cmp -s -- "$2" "$3"; then
        return 0
    fi
    staged=$3.new.$$
    if ! why=$({ mkdir -p -- "$(dirname -- "$3")" && cp -- "$2" "$staged" && sync -- "$staged"; } 2>&1); then
        fail "cannot write $3 (${why##*: }); the daemon was not restarted, so repair that and run this again"
    fi
    chmod "$1" "$staged"
    mv -f -- "$staged" "$3"
    changed=yes
    say "installed $3"
}

take_away() {
    if [ -e "$1" ]; then
        rm -f -- "$1"
        say "removed $1"
    fi
}

# Sets `engine` to the one that the unit is made for.
choose_engine() {
    if [ -n "$wanted_engine" ]; then
        engine=$wanted_engine
        # The daemon would fail to start, because its node has containers in the other engine.
        if runs_here && info=$(MUSTER_CONTEXT=default "$binary" info 2>/dev/null) && echo "$info" | grep -q '^Node:' &&
            ! echo "$info" | grep -q "^ Engine: *$engine"; then
            fail "this node runs its containers in another engine than $engine; run \`muster leave\` first"
        fi
    elif [ -e "$target_unit" ]; then
        engine=$(usual_engine yes)
    else
        engine=$(usual_engine no)
    fi
}

# The archive has the manual, man pages and completions. The source tree does not.
install_documents() {
    [ -d "$here/share" ] || return 0
    remove_documents
    mkdir -p -- "$share"
    cp -R -- "$here/share/." "$share" || say "note: the manual, man pages and completions could not be written to $share"
}

remove_documents() {
    rm -f -- "$share"/man/man1/muster.1.gz "$share"/man/man1/muster-*.1.gz "$share/bash-completion/completions/muster" \
        "$share/zsh/site-functions/_muster" "$share/fish/vendor_completions.d/muster.fish"
    rm -rf -- "$share/doc/muster/docs" "$share/doc/muster/deploy"
    rmdir -- "$share/doc/muster" 2>/dev/null || true
}

install_files() {
    scratch=
    trap 'rm -rf -- ${scratch:+"$scratch"} ${staged:+"$staged"}' EXIT
    trap 'exit 1' HUP INT TERM
    # The largest file is first, so a full disk leaves the old version complete.
    put 0755 "$binary" "$target_binary"
    link_docker "${target_binary%/*}"
    scratch=$(mktemp -d)

    put 0644 "$here/modules.conf" "$modules"
    put 0644 "$here/sysctl.conf" "$switches"
    for unit in $units; do
        sed "s|/usr/local/bin/muster|$command_path|" "$here/$unit" >"$scratch/unit"
        put 0644 "$scratch/unit" "$unit_dir/$unit"
    done
    if [ "$engine" = embedded ]; then
        put 0644 "$here/engine.conf" "$no_sandbox"
    elif [ -e "$no_sandbox" ]; then
        take_away "$no_sandbox"
        changed=yes
    fi

    [ -e "$settings" ] || put 0644 "$here/daemon.env" "$settings"
    if [ -n "$wanted_engine" ]; then
        # The file may hold a proxy's password, so each copy has its mode.
        cp -p -- "$settings" "$scratch/settings"
        sed "/^MUSTER_DAEMON_ARGS=/ {
            s/--engine[= ][a-z]* *//
            s/=[\"']*/&--engine $engine /
            s/ *\$//
        }" "$settings" >"$scratch/settings"
        put "$(stat -Lc %a -- "$settings")" "$scratch/settings" "$settings"
    fi
    if [ ! -d "$state" ]; then
        mkdir -p -- "$state"
        say "made $state"
    fi
    chmod 0700 "$state"
}

note_what_is_missing() {
    runs_here || return 0
    if [ "$engine" = docker ] && ! [ -S "$docker_socket" ]; then
        say "note: no Docker Engine responds at $docker_socket; tasks wait until one does, or use --engine embedded"
    fi
    if [ ! -d /proc/sys/net/bridge ]; then
        say "note: the kernel module br_netfilter cannot be loaded; this host runs no services in networks until it is"
    elif ! command -v nft >/dev/null 2>&1; then
        say "note: the nft command is missing; install the package nftables to run services in networks here"
        [ "$engine" = docker ] || say "note: without nft, containers reach this host only"
    fi
}

# An earlier run may have replaced the binary, and then have failed or have been told not to start it.
runs_installed_binary() {
    systemctl is-active --quiet muster.service &&
        cmp -s -- "/proc/$(systemctl show --property MainPID --value muster.service)/exe" "$target_binary"
}

start_daemon() {
    runs_here || return 0
    if ! has_systemd; then
        say "this host does not run systemd: start \`$command_path daemon\` with your own init"
        return 0
    fi
    systemctl daemon-reload
    systemctl enable --quiet muster.service
    if [ "$start" = no ]; then
        say "not started, as requested; \`systemctl restart muster\` does"
        return 0
    fi
    started=$(date +%s)
    if [ "$changed" = yes ] || ! runs_installed_binary; then
        changed=yes
        systemctl restart muster.service
    fi
    await_daemon "$command_path" "$started" "to go back, run the install.sh of the version that ran before"
    say "the daemon runs; on a first install go on with \`muster init\`"
}

# Compares the machine in the ELF header, because a host with binfmt emulation would run a foreign binary.
check_architecture() {
    case $(od -An -tx1 -j18 -N2 -- "$binary" 2>/dev/null | tr -d ' ') in
        3e00) built_for=x86_64 ;;
        b700) built_for=aarch64 ;;
        *) return 0 ;;
    esac
    [ "$built_for" = "$(uname -m)" ] ||
        fail "$binary is for $built_for, and this host is $(uname -m); use the archive for this host (amd64 is x86_64, arm64 is aarch64)"
}

install_muster() {
    [ ! -e "$package_unit" ] ||
        fail "the package muster is installed, and this script would hide its unit; upgrade it with \`apt install ./FILE.deb\`, or run \`apt remove muster\` first"
    if [ -z "$binary" ] && [ -f "$here/muster" ]; then
        binary=$here/muster
    elif [ -z "$binary" ]; then
        binary=$here/../target/dist/muster
        release=$here/../target/release/muster
        if [ -f "$release" ] && [ -z "$(find "$binary" -newer "$release" 2>/dev/null)" ]; then binary=$release; fi
    fi
    [ -f "$binary" ] || fail "there is no $binary; build it with \`cargo build --profile dist\`, or name it with --binary"
    [ -x "$binary" ] || fail "$binary cannot be executed; is it the muster binary?"
    ! runs_here || check_architecture
    # A binary for another machine, or one that is not muster, is detected before anything is replaced.
    if runs_here && ! "$binary" daemon --help >/dev/null 2>&1; then
        fail "$binary does not run here as muster; is it built for this machine?"
    fi
    choose_engine
    install_files
    install_documents
    load_modules
    note_what_is_missing
    start_daemon
    [ "$changed" = yes ] || say "everything was in place already"
}

uninstall_muster() {
    [ ! -e "$package_unit" ] || fail "the package muster is installed; remove it with \`apt remove muster\`"
    if [ "$purge" = yes ] && runs_here && pgrep -f "^[^ ]* $shims$state/" >/dev/null 2>&1; then
        fail "containers still run in $state; run \`muster leave\` first"
    fi
    if has_systemd && [ -e "$target_unit" ]; then
        systemctl disable --now --quiet muster.service
    fi
    if has_systemd && systemctl is-enabled --quiet muster-backup.timer 2>/dev/null; then
        systemctl disable --now --quiet muster-backup.timer
        say "disabled muster-backup.timer"
    fi
    for unit in $units; do take_away "$unit_dir/$unit"; done
    take_away "$no_sandbox"
    rmdir -- "$target_unit.d" 2>/dev/null || true
    [ "$(readlink "${target_binary%/*}/docker")" != muster ] || rm -f -- "${target_binary%/*}/docker"
    take_away "$target_binary"
    remove_documents
    take_away "$modules"
    take_away "$switches"
    if has_systemd; then
        systemctl daemon-reload
    fi
    if [ "$purge" = yes ]; then
        rm -rf -- "$state"
        # Nothing else opens the backups.
        [ ! -d "$destdir/etc/muster" ] || find "$destdir/etc/muster" -depth ! -name '*.key' \( ! -type d -o -empty \) -delete
        say "removed $state and the settings in $destdir/etc/muster"
        [ ! -d "$destdir/etc/muster" ] || say "kept the keys in $destdir/etc/muster; remove them when no backup needs them"
    elif [ -d "$state" ]; then
        say "kept $state and $destdir/etc/muster; --purge removes them"
    fi
    if runs_here; then
        say "containers still run unless \`muster leave\` came first: \`docker ps --filter label=muster.cluster\` or"
        say "\`pgrep -af '$shims'\` shows them"
    fi
}

check_host
case $action in
    install) install_muster ;;
    uninstall) uninstall_muster ;;
esac
