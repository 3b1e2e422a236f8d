# shellcheck shell=bash
# The first process of a machine. It mounts the machine's disk, and restarts its services as systemd does.
# Its arguments are those of dockerd.
if [ -d "$HOME/disk" ]; then
    mount --bind "$HOME/disk" /var/lib
else
    mount -o loop "$HOME/disk" /var/lib
    : >/run/clock-offset
    mount --bind "$HOME/clock-offset" /run/clock-offset
    echo "$HOME/../clock.so" >/etc/ld.so.preload
fi

echo "nameserver $REGISTRY" >/etc/resolv.conf
echo "$REGISTRY registry.test" >>/etc/hosts
echo '{"insecure-registries": ["registry.test:5000"]}' >/etc/docker/daemon.json
set +e

supervise() { # NAME COMMAND...
    while :; do
        while [ -e "/run/hold-$1" ]; do sleep 0.1; done
        "${@:2}" >>"$LOGS/$NAME-$1.log" 2>&1 && continue
        echo "== exit status $?" >>"$LOGS/$NAME-$1.log"
        sleep 1
    done
}
[ "$SOFTWARE" = embedded ] || supervise docker dockerd "$@" &
umask 077
[ "$SOFTWARE" = swarm ] || supervise muster muster daemon --engine "$SOFTWARE" &
: >/run/booted
wait
