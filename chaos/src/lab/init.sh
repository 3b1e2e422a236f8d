# shellcheck shell=bash
# The first process of a machine. It mounts the machine's file systems, and restarts its services as systemd does.
echo "$NAME" >/proc/sys/kernel/hostname
cgroups=$(findmnt -rn -t cgroup,cgroup2 -o TARGET,FSTYPE,FS-OPTIONS)
umount -l /sys /run/netns
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /sys/fs/cgroup
while read -r target type options; do
    mkdir -p "$target"
    mount -t "$type" -o "$options" cgroup "$target"
done <<<"$cgroups"
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    mkdir /sys/fs/cgroup/init
    echo 0 >/sys/fs/cgroup/init/cgroup.procs
    sed 's/[^ ]\+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
fi

mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mkdir /run/etc /run/etc-work
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work /etc
if [ -d "$HOME/disk" ]; then
    mount --bind "$HOME/disk" /var/lib
else
    mount -o loop "$HOME/disk" /var/lib
    truncate -s 8 /run/clock-offset
    echo "$HOME/../clock.so" >/etc/ld.so.preload
fi
mount --make-rshared /

rm -rf /etc/resolv.conf /etc/hosts /etc/docker
mkdir /etc/docker
echo "nameserver $REGISTRY" >/etc/resolv.conf
printf '127.0.0.1 localhost %s\n%s registry.test\n' "$NAME" "$REGISTRY" >/etc/hosts
echo '{"insecure-registries": ["registry.test:5000"]}' >/etc/docker/daemon.json
ulimit -n "$(ulimit -Hn)"
set +e

supervise() { # NAME COMMAND...
    while :; do
        while [ -e "/run/hold-$1" ]; do sleep 0.1; done
        "${@:2}" >>"$LOGS/$NAME-$1.log" 2>&1 && continue
        echo "== exit status $?" >>"$LOGS/$NAME-$1.log"
        sleep 1
    done
}
[ "$SOFTWARE" = embedded ] || supervise docker dockerd --storage-driver overlay2 &
umask 077
[ "$SOFTWARE" = swarm ] || supervise muster muster daemon --engine "$SOFTWARE" &
: >/run/booted
wait
