# shellcheck shell=bash
# The first process of a server. It makes a writable root from the system in $SYSTEM, and becomes its systemd.
# $DISK takes the changes. The server sees $SHARED at /mnt, and accepts the key $SHARED/id_ed25519.
root=$DISK/root
mount --make-rprivate /
mkdir "$root" "$DISK/changes" "$DISK/work"
mount -t overlay overlay -o "lowerdir=$SYSTEM,upperdir=$DISK/changes,workdir=$DISK/work" "$root"
# The overlays of containers cannot write to an overlay.
cp -a "$SYSTEM/var/lib" "$DISK/lib"
mount --bind "$DISK/lib" "$root/var/lib"
mount --bind "$SHARED" "$root/mnt"

# The kernel belongs to the real machine. A server changes only the settings of its own network, and sees no disk.
mount -t proc proc "$root/proc"
mount --bind "$root/proc/sys/net" "$root/proc/sys/net"
mount --rbind "$root/proc/sys" "$root/proc/sys"
mount -o remount,bind,ro "$root/proc/sys"
mount --rbind /sys "$root/sys"
mount -o remount,bind,ro "$root/sys"
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
(cd / && cp -a --parents dev/{null,zero,full,random,urandom,tty,net/tun} "$root")
mount -t devpts -o X-mount.mkdir,newinstance,ptmxmode=666,mode=620,gid=5 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"

cd "$root" || exit
pivot_root . media
umount -l /media
hash -r

echo "$NAME" >/etc/hostname
echo "127.0.0.1 localhost $NAME" >/etc/hosts
: >/etc/resolv.conf
: >/etc/machine-id
for unit in systemd-{binfmt,firstboot,modules-load,pstore,sysctl}.service systemd-journald-audit.socket {getty,timers}.target; do
    ln -sf /dev/null "/etc/systemd/system/$unit"
done
# A sandbox sets this for a test with relaxed timers.
if [ -n "${MUSTER_ELECTION_TIMEOUT:-}" ]; then
    echo "DefaultEnvironment=MUSTER_ELECTION_TIMEOUT=$MUSTER_ELECTION_TIMEOUT" >>/etc/systemd/system.conf
fi

# `admin` may use sudo. `guest` needs a password for that.
for user in admin guest; do useradd --create-home --shell /bin/bash "$user"; done
printf '%s\n' 'admin ALL=(ALL) NOPASSWD: ALL' 'guest ALL=(ALL) ALL' >/etc/sudoers.d/users
for user in root admin guest; do
    home=$(getent passwd "$user" | cut -d: -f6)
    install -d -m 700 -o "$user" "$home/.ssh"
    install -m 600 -o "$user" /mnt/id_ed25519.pub "$home/.ssh/authorized_keys"
done

exec env -i container=muster-lab /lib/systemd/systemd
