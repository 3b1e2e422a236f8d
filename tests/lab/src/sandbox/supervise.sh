# shellcheck shell=bash
# Runs its arguments until they exit or the standard input closes. It then removes their processes, the cgroup $CGROUP
# and the directory $SANDBOX. The input also closes if the test harness is killed.

umask 022
# Each job gets a process group.
set -m
"$@" </dev/null &
job=$!
{
    read -r
    kill -KILL -- -$job
} &
watcher=$!
wait $job
status=$?
exec 2>/dev/null
kill -KILL -- -$job $watcher

shopt -s nullglob
for _ in {1..600}; do
    cgroups=(/sys/fs/cgrou[p]/{,*/}"${CGROUP:?}")
    if [ ${#cgroups[@]} -eq 0 ] || find "${cgroups[@]}" -depth -type d -delete; then break; fi
    find "${cgroups[@]}" -name freezer.state -exec sh -c 'echo THAWED >"$0"' {} ';'
    sleep 0.1
done
rm -rf --one-file-system "${SANDBOX:?}"
exit $status
