# shellcheck shell=bash
# The first process of a sandbox. It sets up a network and a disk, runs its arguments, and reaps orphans meanwhile.

# No route leads out. Nothing listens at the DNS server's address, so queries fail at once.
ip -batch - <<EOF
link set lo up
address add 198.51.100.53/32 dev lo
EOF
echo 0 >/proc/sys/net/ipv4/icmp_ratemask
echo "nameserver 198.51.100.53" >/etc/resolv.conf

# A sync on a shared disk waits for the writes of other tests. The image is sparse, and disappears with the sandbox.
truncate -s 64G "$TMPDIR/disk"
if ! { mkfs.ext4 -q -m 0 -O ^has_journal,^resize_inode,sparse_super2 -E nodiscard,lazy_itable_init "$TMPDIR/disk" &&
    mount -o loop,nobarrier,noinit_itable "$TMPDIR/disk" "$TMPDIR"; }; then
    mount -t tmpfs tmpfs "$TMPDIR"
fi
chmod 1777 "$TMPDIR"

status=0
"$@" || status=$?
# The exit of this process waits for all others. With cgroup v1, a frozen one survives SIGKILL until it is thawed.
find /sys/fs/cgroup/freezer -name freezer.state -exec sh -c 'echo THAWED >"$0"' {} ';' 2>/dev/null || true
exit $status
