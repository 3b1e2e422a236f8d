# Lists what a machine has, one item a line.
ps -eo comm= | grep -vxE 'bash|sh|timeout|ps|grep|sed' | sed 's/^/process /'
# Docker Engine keeps the host's network namespace mounted.
findmnt -rn -o TARGET | grep -vx /run/docker/netns/default | sed 's/^/mount /'
ip -o link | awk '{sub(/[@:].*/, "", $2); print "link", $2}'
ip -o -4 address | awk '{print "address", $2, $4}'
ip rule | sed 's/^/rule /'
# Docker Engine 28 creates the table `raw` for its first container, and later removes only its rules.
nft -s list ruleset | sed '/^table ip raw {/,/^}/{/^table\|hook prerouting/d}' | sed -n 's/^\s*\([a-z0-9]\)/rule \1/p'
# The parents of the containers' cgroups are shared by all daemons of a host, and stay.
find /sys/fs/cgroup -type d \( -path '*/muster/*' -o -path '*/docker/*' \) | sed 's/^/cgroup /'
find /dev/shm /run/muster.secrets -type f 2>/dev/null | sed 's/^/secret /'
