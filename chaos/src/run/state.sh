# Prints the state of a machine for the logs of a run.
set +e
exec 2>&1
show() { echo "== $*"; timeout 10 "$@"; }
if show muster node ls; then
    show muster status
    show muster service ls
    show muster volume ls
    for service in $(muster service ls -q); do
        show muster service ps --no-trunc "$service"
        show muster service logs --timestamps --tail 10 "$service"
    done
    ! muster service inspect pg_db >/dev/null 2>&1 || show muster service logs --timestamps --tail 2000 pg_db
    show muster events --since 24h --until 0s
fi
show ps -eHo pid,stat,etimes,args --cols 200
show ip address
show ip neighbour
show ss -tanp
show nft list ruleset
grep 'panicked[ ]at' /var/lib/muster/agent/*.log
show tail -n 200 /var/lib/muster/agent/*.log
true
