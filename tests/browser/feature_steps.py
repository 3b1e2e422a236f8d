"""The steps of `bench features`. Each is a feature and a line for bash, which runs in the project's directory.

A step without a feature prepares or cleans up. It is not timed, and uses the manager's socket.
"""

Step = tuple[str, str]

# $P is the project's name, $SIZE the number of its services, and $SERVICES their names.
# The manager runs no task, so each project's home is one of the two workers.
FUNCTIONS = """
admin() { muster -H "$SOCKET0" "$@"; }
await() { until eval "$1" >/dev/null; do sleep 0.05; done; }
volume() { admin volume inspect -f "{{$1}}" "${P}_data"; }
running() { [ "$(admin service ls --format '{{.Name}} {{.Replicas}}' | grep -c "^$1.* 1/1")" = "$SIZE" ]; }
has_copy() { volume .Standby.AgeMs | grep '^[0-9]'; }
certified() { [ "$(admin cert ls --format '{{.Name}} {{.Status}}' | grep -c "^$P-.*acme.* valid")" = "$SIZE" ]; }
locate() {
    case $(volume .NodeID) in
        "$NODE1") echo "HOME_NODE=$NODE1 HOME_PID=$PID1 HOME_SOCKET=$SOCKET1 OTHER_NODE=$NODE2" ;;
        *) echo "HOME_NODE=$NODE2 HOME_PID=$PID2 HOME_SOCKET=$SOCKET2 OTHER_NODE=$NODE1" ;;
    esac >place
}
[ ! -e place ] || . ./place
"""

DEPLOYMENTS: list[Step] = [
    ("up, first", "muster up"),
    ("up, unchanged", "muster up"),
    ("up --dry-run", "VERSION=2 muster up --dry-run"),
    ("up, all changed", "VERSION=2 muster up"),
    ("stack rollback", "muster stack rollback $P"),
    ("stack deploy --dry-run", "muster stack deploy --dry-run -c stack.yml plan"),
]

PROJECT: list[Step] = [
    ("status", "muster status || [ $? = 1 ]"),
    ("ps", "muster ps"),
    ("service ls", "muster service ls"),
    ("service inspect, all", "muster service inspect $SERVICES"),
    ("stack ps", "muster stack ps $P"),
    ("stack history", "muster stack history $P"),
    ("node ls", "muster node ls"),
    ("route ls", "muster route ls"),
    ("cert ls", "muster cert ls"),
    ("volume ls", "muster volume ls"),
    ("cluster check", "muster cluster check || [ $? = 1 ]"),
    ("rebalance --dry-run", "muster rebalance --dry-run"),
    ("audit", "muster audit"),
    ("events", "muster events --since 1m --until 0s"),
    ("logs", "muster logs"),
    ("stats", "muster stats --no-stream"),
    ("exec", "muster exec s0 true"),
    ("port-forward", "muster port-forward s0 18080:80 & trap 'kill $!' EXIT; await 'curl -fs 127.0.0.1:18080'"),
    ("run", "muster run --rm --no-tty s1 true"),
    ("cp, in", "muster cp files s0:/data"),
    ("cp, out", "muster cp s0:/data/files copy"),
    ("image push", "muster image push --archive image.tar $P:1"),
    ("restart", "muster restart"),
    ("stop", "muster stop"),
    ("start", "muster start"),
]

DATA: list[Step] = [
    ("stack backup", "muster stack backup $P"),
    ("stack backups", "muster stack backups $P"),
    ("volume restore --path", "muster volume restore ${P}_data --path files/0"),
    ("stack restore", "muster stack restore $P --yes"),
    ("volume export", "muster volume export ${P}_data export.tar"),
    ("volume import", "muster volume import --node $HOME_NODE $P-copy export.tar"),
    ("volume rm", "muster volume rm --now $P-copy"),
    ("backup of the state", "muster backup --key-file ~/backup.key state.backup"),
    ("stack move", "muster stack move $P --to $OTHER_NODE"),
    ("", "locate"),
    ("drain", "muster node update --availability drain --wait $HOME_NODE"),
    ("", "admin node update --availability active $HOME_NODE; locate"),
]

SERVICE: list[Step] = [
    ("secret create", "muster secret create $P-key compose.yml"),
    (
        "service create",
        """muster service create --name $P-web --replicas $SIZE --secret $P-key --health-cmd true \
            --update-parallelism 5 --update-monitor 1ms --rollback-parallelism 5 --rollback-monitor 1ms app:1""",
    ),
    ("service update", "muster service update --env-add VERSION=2 --before-update true $P-web"),
    ("service rollback", "muster service rollback $P-web"),
    ("service update --canary", "muster service update --env-add VERSION=3 --canary 1 $P-web"),
    ("service promote", "muster service promote $P-web"),
    ("service scale", "muster service scale $P-web=1"),
    ("", "admin service update --canary 0 $P-web"),
    ("secret update", "muster secret update $P-key own.key"),
    ("cert add", "muster cert add own.crt own.key"),
    ("dns-zone add", "muster dns-zone add $ZONE --provider rfc2136 --credentials tsig --server $LAPTOP"),
    ("address add", "muster address add $P.$ZONE"),
    ("service rm", "muster service rm $P-web"),
    ("network create", "muster network create $P-net"),
    ("token create", "muster token create $P --role viewer"),
    ("notify add", "muster notify add $P --url-secret webhook --format json"),
    ("notify test", "muster notify test $P"),
    (
        "job, create with a schedule",
        "muster service create --name $P-job --schedule @yearly --replicas $SIZE app:1 seq 10",
    ),
    ("job start", "muster job start $P-job"),
    ("job logs", "muster job logs $P-job"),
    ("", "admin service rm $P-job; admin notify rm $P; admin address rm $P.$ZONE; admin network rm $P-net"),
]

# These only wait for the cluster, whatever the interface, so only `host` times them.
CLUSTER: list[Step] = [
    (
        "routes, until ACME certificates",
        """muster service update $(seq -f "--route-add $P-%g.acme.$ZONE:80" $SIZE) ${P}_s1; await certified""",
    ),
    ("volume verify", "muster volume verify ${P}_data"),
    ("standby, until the first copy", "muster up -f compose.yml -f standby.yml; await has_copy"),
    ("", "kill -STOP $HOME_PID; await 'volume .Standby.CanPromote | grep true'"),
    ("volume promote", "muster volume promote --yes --host-is-off ${P}_data"),
    ("", "kill -CONT $HOME_PID; await '! admin node ls | grep Down'"),
    # It fails while the cluster makes a backup by itself.
    ("", "await 'admin backup-store backup nas'"),
    ("backup-store backup", "muster backup-store backup nas"),
    ("node promote", "muster node promote $NODE1 $NODE2"),
    ("node demote", "muster node demote $NODE1 $NODE2"),
    ("ca rotate", "muster ca rotate"),
    ("cluster rotate-keys", "muster cluster rotate-keys --yes"),
]

REMOVAL: list[Step] = [("down", "muster down --volumes --accept remove-site")]

# $DOCKER_HOST is the manager's socket with Docker's API. Containers are on the socket of their own node.
API: list[Step] = [
    ("service ls", "docker service ls"),
    ("service inspect, all", "docker service inspect $SERVICES"),
    ("stack ps", "docker stack ps $P"),
    ("node ls", "docker node ls"),
    ("logs", "docker service logs ${P}_s0"),
    ("events", "docker events --since 1m --until 0s"),
    ("ps", "docker -H unix://${HOME_SOCKET%/*}/docker.sock ps"),
    ("volume ls", "docker -H unix://${HOME_SOCKET%/*}/docker.sock volume ls"),
    ("stats", "docker -H unix://${HOME_SOCKET%/*}/docker.sock stats --no-stream"),
    ("exec", "docker -H unix://${HOME_SOCKET%/*}/docker.sock exec $P-s0-1 true"),
    ("secret create", "docker secret create $P-api compose.yml"),
    ("network create", "docker network create --driver overlay $P-api"),
    ("up, first", "docker stack deploy --detach --resolve-image never -c stack.yml api; await 'running api_'"),
    ("up, unchanged", "docker stack deploy --detach --resolve-image never -c stack.yml api"),
    ("down", "docker stack rm api; await '! admin node ps $NODE1 $NODE2 | grep api_'"),
    ("", "admin network rm $P-api"),
]

# The peer: Docker Compose with Docker Engine on one host. It waits for no health check.
COMPOSE: list[Step] = [
    ("up, first", "docker-compose up -d"),
    ("up, unchanged", "docker-compose up -d"),
    ("up, all changed", "VERSION=2 docker-compose up -d"),
    ("ps", "docker-compose ps"),
    ("volume ls", "docker volume ls"),
    ("logs", "docker-compose logs"),
    ("stats", "docker stats --no-stream"),
    ("exec", "docker-compose exec -T s0 true"),
    ("run", "docker-compose run --rm -T s1 true"),
    ("cp, in", "docker-compose cp files s0:/data"),
    ("cp, out", "docker-compose cp s0:/data/files copy"),
    ("image push", "docker load -i image.tar"),
    ("restart", "docker-compose restart"),
    ("stop", "docker-compose stop"),
    ("start", "docker-compose start"),
    ("down", "docker-compose down --volumes"),
]

# The peer's engine becomes a Swarm. `bench delivery switch` times the switch.
IMPORT: list[Step] = [
    (
        "",
        """export DOCKER_HOST=unix://$PEER; docker swarm init --advertise-addr $LAPTOP
        for name in $SERVICES; do docker service create -d --no-resolve-image --replicas 0 --name $name app:1; done""",
    ),
    ("import swarm", "muster import swarm --docker-socket $PEER"),
    ("", "docker -H unix://$PEER swarm leave --force; admin service rm $SERVICES"),
]

# The feature, and the page that shows the same. {p} is the project's name.
PAGES: list[tuple[str, str]] = [
    ("status", "/"),
    ("service ls", "/services"),
    ("stack ps", "/stacks/{p}"),
    ("stack history", "/stacks/{p}/revisions"),
    ("stack backups", "/stacks/{p}/backups"),
    ("node ls", "/nodes"),
    ("route ls", "/routes"),
    ("volume ls", "/volumes"),
    ("cluster check", "/check"),
    ("audit", "/audit"),
    ("events", "/events"),
]
