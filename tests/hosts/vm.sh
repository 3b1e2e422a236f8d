#!/bin/bash
# Debian hosts in virtual machines, for what network namespaces cannot show: systemd, cgroup v2, a stock kernel with
# modules, host firewalls, reboots and power cuts. Needs root, mmdebstrap, qemu-system-x86, qemu-utils, e2fsprogs,
# iproute2 and openssh-client. It needs no KVM. See README.md.
set -euo pipefail

usage() {
    cat <<'TEXT'
usage: vm.sh COMMAND

  build             make the image, from the Debian sources that this machine's apt uses
  up N              switch host N (1 to 9, address 10.0.0.N) on, and wait for it; its disks are made at first use
  wait N            wait until host N responds
  ssh N [COMMAND]   a shell or a command on host N, as root
  put N FILE...     copy files and directories to /tmp on host N
  client COMMAND    run a command of this machine in the hosts' network, as 10.0.0.254
  reboot N          reboot host N in order, and wait for the new system
  cut N             cut the power of host N
  down N            shut host N down in order
  reset N           cut its power and throw its disks away
  clean             cut the power of all hosts and remove their disks and network; the image stays

Even hosts run the suite's own kernel. Odd hosts run a newer one, with the AppArmor setting of current Ubuntu.

VM_DIR (default /var/tmp/muster-vm), VM_NET (name of the network namespace, muster-vm), VM_SUITE (bookworm),
VM_NEW_KERNEL (the package of the odd hosts' kernel, linux-image-6.12-amd64),
VM_PACKAGES (further packages, with commas), VM_CPUS (1), VM_MEMORY (2048), VM_WAIT (seconds, 600)
TEXT
}

dir=${VM_DIR:-/var/tmp/muster-vm}
net=${VM_NET:-muster-vm}
suite=${VM_SUITE:-bookworm}
packages=linux-image-amd64,${VM_NEW_KERNEL:-linux-image-6.12-amd64}
packages+=,systemd-sysv,systemd-resolved,libpam-systemd,dbus,udev,kmod,e2fsprogs,apparmor,nftables,iptables,ufw
packages+=,docker.io,openssh-server,sudo,iproute2,procps,curl,ca-certificates,busybox-static,less${VM_PACKAGES:+,$VM_PACKAGES}

fail() { echo "vm.sh: $*" >&2; exit 1; }
inside() { nsenter --net="/run/netns/$net" "$@"; }

# Runs inside the new tree, after its packages are installed.
configure() {
    echo '/dev/vda / ext4 defaults 0 1' >/etc/fstab
    # Without these two files each host makes an id of its own, and takes its name from the kernel's command line.
    : >/etc/machine-id
    rm -f /etc/hostname
    printf '127.0.0.1 localhost\n' >/etc/hosts
    for n in 1 2 3 4 5 6 7 8 9; do
        echo "10.0.0.$n host$n" >>/etc/hosts
        printf '[Match]\nMACAddress=52:54:00:00:00:0%s\n[Network]\nAddress=10.0.0.%s/24\nGateway=10.0.0.254\nDNS=10.0.0.254\n' \
            "$n" "$n" >"/etc/systemd/network/host$n.network"
    done
    # The default of Ubuntu since 25.04. The dash lets a kernel without this setting pass.
    echo '-kernel.apparmor_restrict_unprivileged_unconfined = 1' >/etc/sysctl.d/10-apparmor.conf
    # Cheap to compute for an emulated CPU.
    echo 'KexAlgorithms curve25519-sha256' >/etc/ssh/sshd_config.d/fast.conf
    systemctl enable systemd-networkd systemd-resolved
    systemctl disable docker.service docker.socket containerd.service nfs-server.service nfs-client.target rpcbind.service rpcbind.socket \
        ksmbd.service
    systemctl mask apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer
    ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
}

build() {
    local tree=$dir/tree sources versions
    [ ! -e "$dir/base.img" ] || fail "$dir/base.img exists; run \`vm.sh clean\` and remove it to build another"
    mkdir -p "$dir"
    # shellcheck disable=SC2016 # apt fills these in
    sources=$(apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) main' 'Origin: Debian' 'Created-By: Packages' |
        grep -E " $suite(-updates|-security)? " | sort -u) || fail "apt knows no source for $suite; run apt-get update"
    [ -f "$dir/key" ] || ssh-keygen -q -t ed25519 -N '' -C muster-vm -f "$dir/key"
    { declare -f configure; echo configure; } >"$dir/configure"
    rm -rf --one-file-system "$tree"
    # shellcheck disable=SC2016 # mmdebstrap fills in $1
    mmdebstrap --variant=apt --include="$packages" --dpkgopt=force-unsafe-io \
        --customize-hook="chroot \"\$1\" bash -e <'$dir/configure'" "$suite" "$tree" - <<<"$sources"
    install -D -m 0600 "$dir/key.pub" "$tree/root/.ssh/authorized_keys"
    mapfile -t versions < <(find "$tree/boot" -name 'vmlinuz-*' -printf '%f\n' | cut -d- -f2- | sort -V)
    cp "$tree/boot/vmlinuz-${versions[0]}" "$dir/kernel.stock"
    cp "$tree/boot/initrd.img-${versions[0]}" "$dir/initrd.stock"
    cp "$tree/boot/vmlinuz-${versions[-1]}" "$dir/kernel.new"
    cp "$tree/boot/initrd.img-${versions[-1]}" "$dir/initrd.new"
    mke2fs -q -t ext4 -E lazy_itable_init=0 -d "$tree" "$dir/base.new" 8G
    mv "$dir/base.new" "$dir/base.img"
    rm -rf --one-file-system "$tree"
}

# A switch in a namespace of its own, which has no other interface and so no way out.
make_network() {
    [ ! -e "/run/netns/$net" ] || return 0
    ip netns add "$net"
    inside ip link set lo up
    inside ip link add switch type bridge
    inside ip address add 10.0.0.254/24 dev switch
    inside ip link set switch up
}

# qemu removes the file when it exits. After a kill the id may be another process's, so its arguments are compared.
running() {
    pid=$(cat "$dir/host$1.pid" 2>/dev/null) && grep -qsaF "$dir/host$1.pid" "/proc/$pid/cmdline"
}

up() {
    local host=$dir/host$1 kernel=stock
    [ $(($1 % 2)) -eq 0 ] || kernel=new
    [ -f "$dir/base.img" ] || fail "there is no image; run \`vm.sh build\`"
    [ -f "$dir/kernel.$kernel" ] || fail "the image lacks a kernel; remove $dir/base.img, and run \`vm.sh build\`"
    ! running "$1" || fail "host$1 runs already"
    make_network
    [ -f "$host.qcow2" ] || qemu-img create -q -f qcow2 -F raw -b "$dir/base.img" "$host.qcow2"
    [ -f "$host.spare.qcow2" ] || qemu-img create -q -f qcow2 "$host.spare.qcow2" 2G
    if ! inside ip link show "tap$1" >/dev/null 2>&1; then
        inside ip tuntap add "tap$1" mode tap vnet_hdr
        inside ip link set "tap$1" master switch up
    fi
    inside qemu-system-x86_64 -accel tcg -cpu qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq \
        -smp "${VM_CPUS:-1}" -m "${VM_MEMORY:-2048}" -nodefaults -display none -daemonize -pidfile "$host.pid" \
        -kernel "$dir/kernel.$kernel" -initrd "$dir/initrd.$kernel" \
        -append "root=/dev/vda ro console=ttyS0 mitigations=off no_timer_check loglevel=4 systemd.hostname=host$1" \
        -drive "file=$host.qcow2,if=virtio" -drive "file=$host.spare.qcow2,if=virtio" -device virtio-rng-pci \
        -netdev "tap,id=net,ifname=tap$1,script=no,downscript=no" -device "virtio-net-pci,netdev=net,mac=52:54:00:00:00:0$1,romfile=" \
        -chardev "file,id=console,path=$host.console,append=on" -serial chardev:console
    await "$1"
}

# One connection per host is shared by all commands, because a login takes seconds.
remote() {
    local n=$1
    shift
    inside ssh -F none -i "$dir/key" -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null \
        -o LogLevel=ERROR -o ConnectTimeout=30 -o ServerAliveInterval=10 -o ServerAliveCountMax=12 \
        -o ControlMaster=auto -o ControlPath="$dir/host$n.ssh" -o ControlPersist=600 "root@10.0.0.$n" "$@"
}

await() {
    local deadline=$((SECONDS + ${VM_WAIT:-600}))
    until remote "$1" true </dev/null 2>/dev/null; do
        running "$1" || fail "host$1 is off; see $dir/host$1.console"
        [ "$SECONDS" -lt "$deadline" ] || fail "host$1 does not respond; see $dir/host$1.console"
        sleep 2
    done
}

await_off() {
    local deadline=$((SECONDS + ${VM_WAIT:-600}))
    while running "$1"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "host$1 still runs; see $dir/host$1.console"
        sleep 1
    done
    disconnect "$1"
}

disconnect() {
    [ ! -S "$dir/host$1.ssh" ] || ssh -F none -S "$dir/host$1.ssh" -O exit "host$1" 2>/dev/null || true
}

# The old system may still respond for a while, so the id of the boot is compared.
reboot_host() {
    local boot_id=/proc/sys/kernel/random/boot_id old new deadline=$((SECONDS + ${VM_WAIT:-600}))
    old=$(remote "$1" cat "$boot_id" </dev/null)
    remote "$1" systemctl reboot </dev/null || true
    until new=$(remote "$1" cat "$boot_id" </dev/null 2>/dev/null) && [ "$new" != "$old" ]; do
        [ "$SECONDS" -lt "$deadline" ] || fail "host$1 has not rebooted; see $dir/host$1.console"
        disconnect "$1"
        sleep 5
    done
}

cut_power() {
    if running "$1"; then kill -KILL "$pid"; fi
    await_off "$1"
}

command=${1:-}
[ $# -eq 0 ] || shift
case $command in
    up | wait | ssh | put | reboot | cut | down | reset)
        [[ ${1:-} == [1-9] ]] || fail "$command needs the number of a host, 1 to 9"
        n=$1
        shift ;;
esac
case $command in
    build) build ;;
    up) up "$n" ;;
    wait) await "$n" ;;
    ssh) remote "$n" "$@" ;;
    put) for file; do tar -C "$(dirname "$file")" -ch "$(basename "$file")" | remote "$n" tar -C /tmp -x; done ;;
    client) make_network; inside "$@" ;;
    reboot) reboot_host "$n" ;;
    cut) cut_power "$n" ;;
    down) remote "$n" systemctl poweroff || true; await_off "$n" ;;
    reset) cut_power "$n"; rm -f "$dir/host$n".* ;;
    clean)
        for n in 1 2 3 4 5 6 7 8 9; do cut_power "$n"; rm -f "$dir/host$n".*; done
        [ ! -e "/run/netns/$net" ] || ip netns delete "$net" ;;
    -h | --help) usage ;;
    *) usage >&2; exit 2 ;;
esac
