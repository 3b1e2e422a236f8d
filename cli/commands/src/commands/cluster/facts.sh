# shellcheck shell=sh
# Prints the facts of this host as lines of NAME=VALUE. Runs as root, and changes nothing.
export LC_ALL=C PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin"
exec 2>/dev/null

echo "kernel=$(uname -s)"
echo "machine=$(uname -m)"
echo "identity=$(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"
# shellcheck source=/dev/null
(. /etc/os-release && echo "system=$PRETTY_NAME" && echo "family=$ID $ID_LIKE")
[ ! -d /run/systemd/system ] || echo systemd=yes

if [ -e /usr/local/bin/muster ]; then
    echo installed=archive
elif [ -e /usr/lib/systemd/system/muster.service ]; then
    echo installed=deb
fi
echo "version=$(muster --version | cut -d " " -f 2)"
if timeout 60 muster --host /run/muster/muster.sock info >/dev/null; then echo running=yes; fi
[ ! -e /var/lib/muster/member/node.json ] || echo member=yes
[ ! -e /var/cache/muster-install/pending ] || echo interrupted=yes
sed -En 's/^  "(cluster_id|node_id)": "(.*)",$/\1=\2/p' /var/lib/muster/member/node.json
echo "baseline=$(cat /var/cache/muster-install/baseline)"

echo "configured_address=$(grep '^MUSTER_DAEMON_ARGS=' /etc/muster/daemon.env |
    grep -o -e '--advertise-addr[= ][][A-Za-z0-9.:_-]*' | tail -n 1 | cut -c 18-)"
echo "ssh_address=$(echo "$SSH_CONNECTION" | cut -d " " -f 3)"
# Queries the routing table only. No packet is sent.
route=$(ip -4 route get 192.0.2.1)
echo "outward_address=$(echo "$route" | grep -o 'src [0-9.]*' | cut -c 5-)"

if ufw status | grep -q '^Status: active'; then
    echo firewall=ufw
elif default_zone=$(firewall-cmd --get-default-zone); then
    interface=$(echo "$route" | grep -o 'dev [^ ]*' | cut -c 5-)
    zone=$(firewall-cmd --get-zone-of-interface="$interface") || zone=$default_zone
    echo "firewall=firewalld $zone"
elif iptables -S INPUT | grep -Eq '^-P INPUT DROP|^-A INPUT -j (DROP|REJECT)'; then
    echo firewall=iptables
else
    # Finds a chain for incoming packets that drops by its policy, or by a rule without a condition.
    nft --stateless list ruleset | awk '$1 == "table" { table = $2 " " $3 } $1 == "chain" { chain = $2; input = 0 }
        /hook input / { input = 1 }
        input && /policy drop|^[ \t]*(counter )?(drop|reject)/ { print "firewall=nftables " table " " chain; exit }'
fi
exit 0
