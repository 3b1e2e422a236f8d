# shellcheck shell=bash
# Runs the arguments as the first process of a machine named $NAME, in the cgroup $CGROUP. The machine has its own
# processes, mounts, cgroups, /etc, /run and /dev/shm. The caller chooses its network namespace.

mount_file_systems() {
    echo "$NAME" >/proc/sys/kernel/hostname
    cgroups=$(findmnt -rn -t cgroup,cgroup2 -o TARGET,FSTYPE,FS-OPTIONS | grep ^/sys/)
    umount -l /sys
    # These mounts would keep the namespaces of other hosts alive.
    umount -l /run/netns 2>/dev/null || true
    mount -t sysfs sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while read -r target type options; do
        mount -t "$type" -o "X-mount.mkdir,$options" cgroup "$target"
    done <<<"$cgroups"
    if [ -d /sys/fs/cgroup/cpu,cpuacct ]; then
        ln -s cpu,cpuacct /sys/fs/cgroup/cpu
        ln -s cpu,cpuacct /sys/fs/cgroup/cpuacct
    fi
    # With cgroup v2, a cgroup that has processes cannot pass controllers on.
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        mkdir /sys/fs/cgroup/init
        echo 0 >/sys/fs/cgroup/init/cgroup.procs
        sed 's/[^ ]\+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
    fi

    mount -t tmpfs -o mode=755 tmpfs /run
    mount -t tmpfs tmpfs /dev/shm
    mkdir -m 755 /run/etc /run/etc-work
    # The kernel stacks at most two overlays.
    mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work /etc 2>/dev/null || {
        cp -a /etc/. /run/etc
        mount --bind /run/etc /etc
    }
    rm -rf /etc/resolv.conf /etc/hosts /etc/docker
    mkdir /etc/docker
    echo "127.0.0.1 localhost $NAME" >/etc/hosts
    mount --make-rshared /
    ulimit -n "$(ulimit -Hn)"
}

enter=
for root in $(findmnt -rn -t cgroup,cgroup2 -o TARGET | grep ^/sys/); do
    # The cgroups of the last boot.
    [ ! -d "$root/$CGROUP" ] || find "$root/$CGROUP" -depth -type d -delete || true
    mkdir -p "$root/$CGROUP"
    # systemd enables this controller only when a unit needs it. A container engine enables it in the same way.
    if grep -qsw cpu "$root/cgroup.controllers"; then echo +cpu >"$root/cgroup.subtree_control" || true; fi
    if [ -e "$root/tasks" ] && [ -e "$root/cpuset.cpus" ]; then
        for file in cpuset.cpus cpuset.mems; do cat "$root/$file" >"$root/$CGROUP/$file"; done
    fi
    # With the default weight, all processes of the cgroup together get as much CPU time as one outside of it.
    [ ! -e "$root/$CGROUP/cpu.shares" ] || echo $((${CPU_WEIGHT:-1} * 1024)) >"$root/$CGROUP/cpu.shares"
    [ ! -e "$root/$CGROUP/cpu.weight" ] || echo $((${CPU_WEIGHT:-1} * 100)) >"$root/$CGROUP/cpu.weight"
    enter+="echo 0 >$root/$CGROUP/cgroup.procs; "
done
exec unshare --pid --kill-child --mount-proc --uts --ipc --propagation private \
    bash -ec "$enter"'exec unshare --cgroup "$@"' enter \
    bash -ec "$(declare -f mount_file_systems)"'; mount_file_systems; exec "$@"' mount "$@"
