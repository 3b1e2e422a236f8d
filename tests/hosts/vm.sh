#!/bin/bash
# Debian hosts in virtual machines, for what network namespaces cannot show: systemd, cgroup v2, a stock kernel with
# modules, host firewalls, reboots and power cuts. Needs root, mmdebstrap, qemu-system-x86, qemu-utils, e2fsprogs,
# iproute2 and openssh-client, and for arm64 also qemu-system-arm and qemu-user-static. It needs no KVM. See README.md.
set -euo pipefail

usage() {
    cat <<'TEXT'
usage: vm.sh COMMAND

  build [SYSTEM]    make the system's image, from the Debian sources that this machine's apt uses
  up N [SYSTEM]     switch host N (1 to 9, address 10.0.0.N) on, and wait for it; its disks are made at first use
  wait N            wait until host N responds
  ssh N [COMMAND]   a shell or a command on host N, as root
  put N FILE...     copy files and directories to /tmp on host N
  client COMMAND    run a command of this machine in the hosts' network, as 10.0.0.254
  reboot N          reboot host N in order, and wait for the new system
  cut N             cut the power of host N
  down N            shut host N down in order
  reset N           cut its power and throw its disks away
  clean             cut the power of all hosts and remove their disks and network; the images stay

Systems:
  debian12          the default; with ufw and Docker Engine; even hosts run Linux 6.1, and odd hosts Linux 6.12
  debian13          with firewalld and Docker Engine
  debian13-arm64    with neither

Firewalls and Docker Engine are off at first. Odd hosts have the kernel settings of Ubuntu.

VM_DIR (default /var/tmp/muster-vm), VM_NET (name of the network namespace, muster-vm),
VM_PACKAGES (further packages, with commas), VM_CPUS (1), VM_MEMORY (2048), VM_WAIT (seconds, 600)
TEXT
}

dir=${VM_DIR:-/var/tmp/muster-vm}
net=${VM_NET:-muster-vm}

fail() { echo "vm.sh: $*" >&2; exit 1; }
inside() { nsenter --net="/run/netns/$net" "$@"; }

# Sets `image`, `suite`, `architecture` and `packages`.
choose_system() {
    image=$dir/$1
    packages=systemd-sysv,systemd-resolved,libpam-systemd,dbus,udev,kmod,e2fsprogs,apparmor,nftables,openssh-server,sudo
    packages+=,iproute2,procps,curl,ca-certificates,busybox-static${VM_PACKAGES:+,$VM_PACKAGES}
    case $1 in
        debian12)
            suite=bookworm
            architecture=amd64
            packages+=,linux-image-amd64,linux-image-6.12-amd64,iptables,ufw,docker.io,less ;;
        debian13)
            suite=trixie
            architecture=amd64
            packages+=,linux-image-cloud-amd64,tiny-initramfs,linux-sysctl-defaults
            packages+=,iptables,firewalld,docker.io,docker-cli ;;
        debian13-arm64)
            suite=trixie
            architecture=arm64
            packages+=,linux-image-cloud-arm64,tiny-initramfs,linux-sysctl-defaults ;;
        *) fail "there is no system $1; use debian12, debian13 or debian13-arm64" ;;
    esac
}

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
    # Cheap to compute for an emulated CPU.
    echo 'KexAlgorithms curve25519-sha256' >/etc/ssh/sshd_config.d/fast.conf
    systemctl enable systemd-networkd systemd-resolved
    for unit in docker.service docker.socket containerd.service firewalld.service nfs-server.service nfs-client.target \
        rpcbind.service rpcbind.socket ksmbd.service; do
        [ ! -e "/usr/lib/systemd/system/$unit" ] || systemctl disable "$unit"
    done
    systemctl mask apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer \
        dpkg-db-backup.timer getty.target serial-getty@.service user@.service ldconfig.service systemd-binfmt.service \
        systemd-journal-catalog-update.service
    ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
    # The first boot would compile a hundred AppArmor profiles. Those that a container or its engine can meet stay.
    find /etc/apparmor.d -maxdepth 1 -type f | grep -vE '/(busybox|crun|runc|unprivileged_userns|lsb_release)$' | xargs -r rm
    # This initramfs only mounts the root, which shortens the build and each boot.
    if command -v mktirfs >/dev/null; then
        version=$(ls /usr/lib/modules)
        mktirfs -o "/boot/initrd.img-$version" -m no -M no --include-modules=virtio_pci,virtio_blk,ext4 "$version"
    fi
}

# The values of Ubuntu 24.04's files in sysctl.d, and the AppArmor setting that 25.04 has added, as arguments of the
# kernel. A kernel ignores those that it lacks.
ubuntu_settings() {
    printf 'sysctl.%s ' kernel.apparmor_restrict_unprivileged_unconfined=1 kernel.apparmor_restrict_unprivileged_userns=1 \
        kernel.kptr_restrict=1 kernel.yama.ptrace_scope=1 vm.max_map_count=1048576 vm.mmap_min_addr=65536 \
        net.ipv4.conf.{all,default}.rp_filter=2 net.ipv6.conf.{all,default}.use_tempaddr=2 \
        fs.protected_{fifos,hardlinks,symlinks}=1 fs.protected_regular=2
}

build() {
    local tree=$image/tree sources versions
    [ ! -e "$image/base.img" ] || fail "$image/base.img exists; run \`vm.sh clean\` and remove it to build another"
    mkdir -p "$image"
    # shellcheck disable=SC2016 # apt fills these in
    sources=$(apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) main' 'Origin: Debian' 'Created-By: Packages' |
        sed -En "s/ [a-z]+(-updates|-security)? main$/ $suite\1 main/p" | sort -u)
    [ -n "$sources" ] || fail "apt knows no source of Debian; run apt-get update"
    [ -f "$dir/key" ] || ssh-keygen -q -t ed25519 -N '' -C muster-vm -f "$dir/key"
    { declare -f configure; echo configure; } >"$image/configure"
    rm -rf --one-file-system "$tree"
    # The hook of tiny-initramfs would choose the modules of this machine.
    [[ $packages != *tiny-initramfs* ]] || export INITRD=No
    # shellcheck disable=SC2016 # mmdebstrap fills in $1
    mmdebstrap --variant=apt --architectures="$architecture" --include="$packages" --dpkgopt=force-unsafe-io \
        --customize-hook="chroot \"\$1\" bash -e <'$image/configure'" "$suite" "$tree" - <<<"$sources"
    install -D -m 0600 "$dir/key.pub" "$tree/root/.ssh/authorized_keys"
    mapfile -t versions < <(find "$tree/boot" -name 'vmlinuz-*' -printf '%f\n' | cut -d- -f2- | sort -V)
    cp "$tree/boot/vmlinuz-${versions[0]}" "$image/kernel.stock"
    cp "$tree/boot/initrd.img-${versions[0]}" "$image/initrd.stock"
    cp "$tree/boot/vmlinuz-${versions[-1]}" "$image/kernel.new"
    cp "$tree/boot/initrd.img-${versions[-1]}" "$image/initrd.new"
    mke2fs -q -t ext4 -E lazy_itable_init=0 -d "$tree" "$image/base.new" 8G
    mv "$image/base.new" "$image/base.img"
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

# up N [SYSTEM]
up() {
    local host=$dir/host$1 kernel=stock system emulator arguments
    system=$(cat "$host.system" 2>/dev/null) || system=${2:-debian12}
    [ "$system" = "${2:-$system}" ] || fail "host$1 has the system $system; run \`vm.sh reset $1\` first"
    choose_system "$system"
    [ -f "$image/base.img" ] || fail "there is no image; run \`vm.sh build $system\`"
    arguments="root=/dev/vda ro mitigations=off loglevel=4 systemd.hostname=host$1"
    # On a busy machine, systemd would restart its own services in a loop.
    arguments+=" systemd.service_watchdogs=no systemd.default_timeout_start_sec=600"
    if [ $(($1 % 2)) -eq 1 ]; then
        kernel=new
        arguments+=" $(ubuntu_settings)"
    fi
    if [ "$architecture" = amd64 ]; then
        emulator=(qemu-system-x86_64 -cpu 'qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq')
        arguments+=" console=ttyS0 no_timer_check"
    else
        # The core of common ARM servers. It lacks pointer authentication, which is slow to emulate.
        emulator=(qemu-system-aarch64 -machine virt -cpu neoverse-n1)
        arguments+=" console=ttyAMA0"
    fi
    ! running "$1" || fail "host$1 runs already"
    make_network
    echo "$system" >"$host.system"
    [ -f "$host.qcow2" ] || qemu-img create -q -f qcow2 -F raw -b "$image/base.img" "$host.qcow2"
    [ -f "$host.spare.qcow2" ] || qemu-img create -q -f qcow2 "$host.spare.qcow2" 2G
    if ! inside ip link show "tap$1" >/dev/null 2>&1; then
        inside ip tuntap add "tap$1" mode tap vnet_hdr
        inside ip link set "tap$1" master switch up
    fi
    inside "${emulator[@]}" -accel tcg \
        -smp "${VM_CPUS:-1}" -m "${VM_MEMORY:-2048}" -nodefaults -display none -daemonize -pidfile "$host.pid" \
        -kernel "$image/kernel.$kernel" -initrd "$image/initrd.$kernel" -append "$arguments" \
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
    build) choose_system "${1:-debian12}"; build ;;
    up) up "$n" "$@" ;;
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
