# shellcheck shell=bash
# Enters the cgroup $CGROUP, and runs the script $1 as the first process of new namespaces.
for root in $(findmnt -rn -t cgroup,cgroup2 -o TARGET); do
    # The cgroups of the last boot.
    [ ! -d "$root/$CGROUP" ] || find "$root/$CGROUP" -depth -type d -delete || true
    mkdir -p "$root/$CGROUP"
    for file in cpuset.cpus cpuset.mems; do
        [ ! -e "$root/$file" ] || cat "$root/$file" >"$root/$CGROUP/$file"
    done
    # With cgroup v2, a cgroup that has processes cannot pass controllers on. Only the child enters it.
    PROCS+=" $root/$CGROUP/cgroup.procs"
done
export PROCS
exec unshare --pid --kill-child --mount-proc --uts --ipc --propagation private bash -ec '
    for file in $PROCS; do echo 0 >"$file"; done
    exec unshare --cgroup bash -ec "$0"' "$1"
