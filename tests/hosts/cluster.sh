#!/bin/bash
# Tests `cluster setup` and `cluster upgrade` on Debian 13 hosts in virtual machines. See README.md.
# shellcheck disable=SC2016 # The hosts expand the variables in their commands.
set -euo pipefail

all_steps=(setup services network containers firewalld released upgrade)

usage() {
    cat <<TEXT
usage: cluster.sh [options] [STEP...]

  --packages DIR    the packages for amd64 and arm64, with SHA256SUMS (default: target/dist)
  --released FILE   the binary of version 0.3.0, plain or .xz; the step released needs it
  --keep            leave the hosts running at the end
  --continue        use the hosts that --keep has left

Steps, in their order (default: all): ${all_steps[*]}
The first five share hosts 1 to 3, and the last two share hosts 4 and 5. Each needs the steps before it on its hosts.
VM_DIR and the other variables of vm.sh apply. VM_WAIT limits each wait (seconds, 600).
TEXT
}

here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
repository=${here%/tests/hosts}
dir=${VM_DIR:-/var/tmp/muster-vm}
packages=$repository/target/dist
released=''
keep=no
fresh=yes
steps=()

# shellcheck source=tests/hosts/common.sh
. "$here/common.sh"

misused() { printf 'cluster.sh: %s\n' "$*" >&2; usage >&2; exit 2; }
is_chosen() { [[ " ${steps[*]} " == *" $1 "* ]]; }

while [ $# -gt 0 ]; do
    case $1 in
        --packages)
            [ -d "${2:-}" ] || misused "$1 needs a directory"
            packages=$(realpath -- "$2")
            shift ;;
        --released)
            [ -f "${2:-}" ] || misused "$1 needs a file"
            released=$2
            shift ;;
        --keep) keep=yes ;;
        --continue) fresh=no ;;
        -h | --help) usage; exit 0 ;;
        *) [[ " ${all_steps[*]} " == *" $1 "* ]] || misused "unknown step or option $1"; steps+=("$1") ;;
    esac
    shift
done
[ ${#steps[@]} -gt 0 ] || steps=("${all_steps[@]}")
[ -f "$packages/SHA256SUMS" ] || misused "there are no packages in $packages; run deploy/package.sh"
if is_chosen released && [ -z "$released" ]; then misused "the step released needs --released"; fi
[ "$(id -u)" -eq 0 ] || fail "this needs root"

# The laptop: this machine in the hosts' network, with the command line of the package

laptop_home=$dir/laptop

make_laptop() {
    mkdir -p "$laptop_home/bin"
    dpkg-deb --fsys-tarfile "$packages"/muster_*_amd64.deb | tar -xO ./usr/bin/muster >"$laptop_home/bin/muster"
    # ssh takes the home directory from /etc/passwd, so a script names the configuration.
    printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v ssh)" "$laptop_home/ssh_config" >"$laptop_home/bin/ssh"
    chmod 0755 "$laptop_home"/bin/*
    # A login takes seconds, so the commands share one connection to each host.
    printf '%s\n' "IdentityFile $dir/key" "UserKnownHostsFile $laptop_home/known_hosts" 'ControlMaster auto' \
        "ControlPath $laptop_home/%h.ssh" 'ControlPersist 300' >"$laptop_home/ssh_config"
    ln -sfn "$packages" "$laptop_home/dist"
}

muster() { vm client env -i -C "$laptop_home" HOME="$laptop_home" PATH="$laptop_home/bin:$PATH" muster "$@" </dev/null; }

# try_laptop ARGUMENT...: shows the command, and its output as it arrives. The output stays in $output.
try_laptop() {
    local status=0
    say "laptop\$ muster $*"
    muster "$@" 2>&1 | tee "$scratch/output" | sed -u 's/^/        /' || status=$?
    output=$(cat "$scratch/output")
    return "$status"
}
laptop() { try_laptop "$@" || fail "the command exited with $?"; }

# The hosts

systems=([1]=debian13 debian13 debian13-arm64 debian13 debian13)
units=([1]=firewalld 'firewalld containerd docker' '' 'firewalld containerd docker' firewalld)

boot_one() {
    on "$1" true 2>/dev/null || vm up "$1" "${systems[$1]}"
    [ -z "${units[$1]}" ] || run "$1" systemctl enable --now --quiet "${units[$1]}"
}

# boot HOST...: all at once.
boot() {
    local host job jobs=()
    vm client true
    for host; do [ -e "$dir/${systems[host]}/base.img" ] || vm build "${systems[host]}"; done
    for host; do
        boot_one "$host" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job"; done
}

# task_on HOST COMMAND: runs the command in the task of the service `boxHOST`.
# A busy emulated host misses the deadline for a new connection between nodes, so that failure is repeated.
task_on() {
    local attempt
    for attempt in 1 2 3 4 5; do
        if muster exec "box$1" sh -c "$2" 2>"$scratch/error"; then return 0; fi
        say "attempt $attempt in box$1: $(cat "$scratch/error")" >&2
        grep -q 'lost the connection to node' "$scratch/error" || break
    done
    return 1
}
servers() { on "$1" pgrep -x httpd; }
is_out_of_memory() { muster service ps --no-trunc "$1" | grep 'out of memory'; }
all_run() { [ "$(muster service ls --format '{{.Replicas}}' | sort | xargs)" = '1/1 1/1 1/1 1/1 3/3' ]; }
has_one_server() { [ "$(servers "$1" | wc -l)" -eq 1 ]; }

# change_firewall HOST COMMAND: on a busy machine, a reload outlasts the 25 seconds that firewall-cmd waits for it.
change_firewall() {
    ! try "$@" || return 0
    grep -q 'Did not receive a reply' <<<"$output" || fail "the command failed"
    await "firewalld has finished on host$1" on "$1" firewall-cmd --state
}

# A busy host can miss the deadline of the check of the other nodes.
check_doctor() {
    await "doctor passes on host$1" on "$1" muster doctor
    sed 's/^/        /' "$scratch/last"
}

# Steps

step_setup() {
    local host setup=(cluster setup --package dist --trust-new-hosts --managers 1 root@10.0.0.{1,2,3})
    boot 1 2 3
    ! try_laptop "${setup[@]}" || fail "the setup succeeded through closed firewalls"
    grep -q 'no host was changed' <<<"$output" || fail "the closed firewalls were not found first"
    cp "$scratch/output" "$scratch/rejection"
    for host in 1 2; do
        awk -v host="root@10.0.0.$host" '!/^ / { is_own = ($1 == host && /has the firewall/); next } is_own { $1 = $1; print }' \
            "$scratch/rejection" >"$scratch/commands"
        [ -s "$scratch/commands" ] || fail "there are no commands for the firewall of host$host"
        while read -r line; do change_firewall "$host" "$line"; done <"$scratch/commands"
    done
    laptop "${setup[@]}"
    # With the default lease, an emulated node is down whenever it is busy.
    laptop cluster update --lease 60s
    laptop node ls
}

# The containers reach each other by name, and the client reaches them through each host.
check_traffic() {
    local host other sum
    muster cert root >"$scratch/root.pem"
    for host in 1 2 3; do
        other=$((host % 3 + 1))
        sum=$(task_on "$other" 'busybox head -c 2097152 /dev/urandom | busybox tee /tmp/data | busybox sha256sum')
        await "box$host reaches box$other by name" task_on "$host" "timeout 60 wget -qO- http://box$other/"
        expect "2 MiB from box$other to box$host" "$sum" "$(task_on "$host" "wget -qO- http://box$other/data | busybox sha256sum")"
    done
    for url in "$published_url" https://web.test/; do
        for host in 1 2 3; do await "$url at host$host leads to arm64" responds "$host"; done
    done
    for host in 1 2 3; do
        await "the port in host mode responds at host$host" vm client curl -fsS --noproxy '*' -m 60 "http://10.0.0.$host:8100/"
    done
}

step_services() {
    local host
    make_image 1 amd64.tar
    make_image 3 arm64.tar
    mv "$scratch"/{amd64,arm64}.tar "$laptop_home"
    laptop image push --archive amd64.tar --archive arm64.tar box:1
    laptop network create app
    for host in 1 2 3; do
        laptop service create -d --name "box$host" --constraint "node.hostname==host$host" --network app \
            --limit-memory 64m --limit-cpu 0.5 --limit-pids 50 box:1
    done
    laptop service create -d --name direct --mode global -p mode=host,published=8100,target=80 box:1
    laptop service create -d --name web --constraint node.platform.arch==aarch64 --network app -p 8000:80 --route web.test:80 box:1
    await "all services run" all_run
    for host in 1 2; do run "$host" 'firewall-cmd --add-port=8000/tcp && firewall-cmd --permanent --add-port=8000/tcp'; done
    laptop service ls
}

step_network() { check_traffic; }

step_containers() {
    local host machines=([1]=x86_64 x86_64 aarch64)
    for host in 1 2 3; do
        expect "box$host has the image of its architecture" "${machines[host]}" "$(task_on "$host" 'busybox uname -m')"
        expect "memory.max, cpu.max and pids.max of box$host" "$((64 << 20)) 50000 100000 50" \
            "$(task_on "$host" 'cd /sys/fs/cgroup && cat memory.max cpu.max pids.max' | xargs)"
        expect "box$host has a seccomp filter" $'Seccomp:\t2' "$(task_on "$host" 'busybox grep Seccomp: /proc/self/status')"
        # This needs no capability, and AppArmor would deny it with another error.
        expect "the filter denies a user namespace in box$host" 'Operation not permitted' \
            "$(task_on "$host" 'busybox unshare --user busybox true 2>&1 | busybox sed "s/.*: //"')"
        expect "the processes of box$host are confined, and signal each other" '(enforce)' \
            "$(task_on "$host" 'sleep 30 & kill $! && kill -0 1 && busybox cut -d " " -f 2 /proc/self/attr/current')"
        check_doctor "$host"
    done
    expect "host1 has the settings of Ubuntu" '1 1 2' \
        "$(on 1 sysctl -n kernel.{apparmor_restrict_unprivileged_unconfined,yama.ptrace_scope} net.ipv4.conf.all.rp_filter | xargs)"
    laptop service create -d --name greedy --constraint node.hostname==host3 --limit-memory 16m --restart-condition none \
        box:1 tail /dev/zero
    await "the task on arm64 is reported as out of memory" is_out_of_memory greedy
    laptop service rm greedy
}

step_firewalld() {
    local host
    url=$published_url
    start_load 1
    for host in 1 2; do change_firewall "$host" firewall-cmd --reload; done
    stop_lossless_load "the reload of firewalld"
    check_traffic
    # firewalld denies its port, which `status` reports.
    laptop service rm direct
    await "Docker Engine has stopped the task" has_one_server 2
    for host in 1 2; do
        check_doctor "$host"
        expect "AppArmor has denied no signal on host$host" '' "$(on "$host" "dmesg | grep 'DENIED.*operation=.signal'; true")"
    done
    await "the cluster has no problem" muster status
    laptop status
}

step_released() {
    local host
    # The memory and the CPUs are needed for the next two hosts.
    for host in 1 2 3; do [ "$keep" = yes ] || vm cut "$host"; done
    package_released
    boot 4 5
    make_image 5 box.tar
    for host in 4 5; do
        change_firewall "$host" 'firewall-cmd --permanent --add-port=7377/tcp --add-port=8000/tcp &&' \
            'firewall-cmd --permanent --zone=trusted --add-interface=mu-+ --add-interface=muster-+ && firewall-cmd --reload'
        send "$host" "$scratch/muster_${released_version}_amd64.deb" released.deb
        send "$host" "$scratch/box.tar" box.tar
        run "$host" 'dpkg -i released.deb && muster image load box.tar'
    done
    run 5 'muster init --advertise-addr 10.0.0.5 && muster cluster update --lease 60s'
    run 4 muster join --token "$(on 5 muster join-token --quiet worker)" --advertise-addr 10.0.0.4 10.0.0.5
    # Version 0.3.0 has no networks with the nftables of Debian 13.
    run 5 muster service create -d --name web --replicas 2 --replicas-max-per-node 1 -p 8000:80 box:1
    await "web runs on both hosts" on 5 "muster service ls | grep 2/2"
}

step_upgrade() {
    local host before manager=(-H ssh://root@10.0.0.5)
    url=$published_url
    before=$(servers 4; servers 5)
    (umask 077 && head -c 24 /dev/urandom | base64 >"$laptop_home/backup.key")
    start_load 4 5
    laptop cluster upgrade --package dist --trust-new-hosts --key-file backup.key --yes root@10.0.0.{5,4}
    stop_lossless_load "the upgrade from 0.3.0"
    expect "the containers kept running" "$before" "$(servers 4; servers 5)"
    laptop "${manager[@]}" node ls
    laptop "${manager[@]}" network create app
    laptop "${manager[@]}" service create -d --name client --constraint node.hostname==host5 --network app box:1
    await "the upgraded cluster has networks" muster "${manager[@]}" exec client timeout 60 wget -qO- http://client/
    laptop "${manager[@]}" status
    for host in 4 5; do check_doctor "$host"; done
}

finish() {
    rm -rf -- "$scratch"
    if [ "$keep" = yes ]; then say "the hosts still run; \`$here/vm.sh clean\` removes them"; else vm clean; fi
}

scratch=$(mktemp -d)
trap finish EXIT
trap 'exit 1' HUP INT TERM

if [ "$fresh" = yes ]; then
    vm clean
    rm -rf -- "$laptop_home"
fi
make_laptop
for step in "${all_steps[@]}"; do
    is_chosen "$step" || continue
    say "== $step"
    "step_$step"
done
say "passed: ${steps[*]}"
