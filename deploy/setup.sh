# shellcheck shell=sh
# The steps that install.sh and the package's postinst share. The caller sets `root`, which is empty for this host, and
# defines `fail`.

settings=${root?}/etc/muster/daemon.env
state=$root/var/lib/muster
# Takes back the unit's sandbox, which the embedded engine's containers would inherit.
no_sandbox=$root/etc/systemd/system/muster.service.d/engine.conf
docker_socket=$root/var/run/docker.sock

say() { printf '%s\n' "$*"; }
has_systemd() { [ -z "$root" ] && [ -d /run/systemd/system ] && command -v systemctl >/dev/null 2>&1; }

# usual_engine WAS_INSTALLED: prints the engine that the unit must suit, unless the administrator names one.
usual_engine() {
    if grep -qs '^MUSTER_DAEMON_ARGS=.*--engine[= ]docker' "$settings"; then
        say docker
    elif [ -e "$no_sandbox" ] || grep -qs '^MUSTER_DAEMON_ARGS=.*--engine[= ]embedded' "$settings" ||
        grep -qs '": "embedded"' "$state/member/node.json"; then
        say embedded
    elif [ "$1" = yes ] || [ -S "$docker_socket" ]; then
        say docker
    else
        say embedded
    fi
}

# Does what the next boot does with modules.conf and sysctl.conf. A module that is loaded already keeps its settings.
load_modules() {
    [ -z "$root" ] || return 0
    bridges=/proc/sys/net/bridge
    if [ ! -d "$bridges" ] && modprobe br_netfilter 2>/dev/null; then
        for switch in iptables ip6tables arptables; do
            echo 0 >"$bridges/bridge-nf-call-$switch"
        done
    fi
    modprobe -a tun vxlan 2>/dev/null || true
}

# A daemon reads its state in milliseconds. A loaded host takes longer.
start_seconds_max=120

# await_daemon BINARY SINCE NEXT_STEP: waits for the daemon that was started at SINCE, in seconds since 1970. systemd reports
# success once the process runs, but a daemon that cannot read its data exits just after that.
await_daemon() {
    restarts_before=$(restarts)
    until "$1" --host "$(daemon_socket)" info >/dev/null 2>&1; do
        if [ "$(restarts)" -gt "$restarts_before" ]; then
            reason=$(journalctl --quiet --unit muster.service --since "@$2" --output cat | sed -n 's/^muster: //p' | tail -n 1)
            fail "the daemon does not start: ${reason:-see \`journalctl -u muster -n 20\`}. Containers keep running; $3"
        fi
        [ "$(($(date +%s) - $2))" -le "$start_seconds_max" ] ||
            fail "the daemon does not respond after $start_seconds_max seconds; see \`journalctl -u muster -n 20\`"
        sleep 0.5
    done
}

restarts() { systemctl show --property NRestarts --value muster.service; }

daemon_socket() {
    socket=$(sed -n 's/^MUSTER_DAEMON_ARGS=.*--socket[= ]\([^ "'\'']*\).*/\1/p' "$settings" 2>/dev/null | tail -n 1)
    say "${socket:-/run/muster/muster.sock}"
}

# link_docker DIRECTORY: DOCKER_HOST=ssh://… runs `docker system dial-stdio` here, which muster serves under that name.
link_docker() {
    for directory in "$1" "$root/usr/bin" "$root/usr/local/bin" "$root/snap/bin"; do
        if [ -e "$directory/docker" ] || [ -L "$directory/docker" ]; then return 0; fi
    done
    ln -s muster "$1/docker"
}
