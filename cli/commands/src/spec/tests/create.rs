//! `service create`.

use expect_test::expect;

use super::check_create;
use crate::testing::objects::create;

#[test]
fn general() {
    check_create(
        "app:1",
        expect![[r#"
        - "Name": "web"
        + "Name": "made_up_0000"
    "#]],
    );
    check_create("--name web app:1", expect![[""]]);
    check_create(
        "--name web --replicas 3 -l a=1 -l b app:2 sh -c 'echo --name x'",
        expect![[r#"
        - "Image": "app:1"
        - "Replicas": 1
        + "Labels": {
        + "a": "1"
        + "b": ""
        + "Image": "app:2"
        + "Args": [
        + "sh"
        + "-c"
        + "echo --name x"
        + ]
        + "Replicas": 3
    "#]],
    );
    check_create(
        "--name web --mode global app:1",
        expect![[r#"
        - "Replicated": {
        - "Replicas": 1
        + "Global": {}
    "#]],
    );
    check_create(
        "--name web -p 8000:80 -p published=9000,target=90,mode=host app:1",
        expect![[r#"
        - "Ports": []
        + "Ports": [
        + "Protocol": "tcp"
        + "TargetPort": 80
        + "PublishedPort": 8000
        + "PublishMode": "ingress"
        + "Protocol": "tcp"
        + "TargetPort": 90
        + "PublishedPort": 9000
        + "PublishMode": "host"
        + ]
    "#]],
    );
}

#[test]
fn container() {
    check_create(
        "--name web -e A=1 -e A=2 -e HOME -e GONE --env-file a.env app:1",
        expect![[r#"
            + "Env": [
            + "A=2"
            + "HOME=/home/me"
            + "GONE"
            + ]
            warning: GONE is not set in your environment, so the containers run without it, even if the image sets it; write GONE=value to set it
        "#]],
    );
    check_create(
        "--name web --entrypoint 'sh -c' --user 1:1 --workdir /srv --hostname h app:1",
        expect![[r#"
        + "Command": [
        + "sh"
        + "-c"
        + ]
        + "Hostname": "h"
        + "Dir": "/srv"
        + "User": "1:1"
    "#]],
    );
    check_create(
        "--name web --read-only --init --stop-signal SIGINT --stop-grace-period 1m30s app:1",
        expect![[r#"
        - "StopGracePeriod": 10000000000
        + "ReadOnly": true
        + "Init": true
        + "StopSignal": "SIGINT"
        + "StopGracePeriod": 90000000000
    "#]],
    );
    check_create(
        "--name web --read-only=false --container-label a=b app:1",
        expect![[r#"
        + "Labels": {
        + "a": "b"
    "#]],
    );
    check_create(
        "--name web --cap-add net_admin --cap-drop ALL --ulimit nofile=1024:2048 app:1",
        expect![[r#"
        + "CapabilityAdd": [
        + "CAP_NET_ADMIN"
        + ]
        + "CapabilityDrop": [
        + "ALL"
        + ]
        + "Ulimits": [
        + "Name": "nofile"
        + "Soft": 1024
        + "Hard": 2048
        + ]
    "#]],
    );
    check_create(
        "--name web --mount type=bind,source=/etc,target=/e,readonly --mount type=tmpfs,target=/t \
         app:1",
        expect![[r#"
            + "Mounts": [
            + "Type": "bind"
            + "Source": "/etc"
            + "Target": "/e"
            + "ReadOnly": true
            + "Type": "tmpfs"
            + "Target": "/t"
            + "TmpfsOptions": {}
            + ]
        "#]],
    );
}

#[test]
fn values_as_swarm_takes_them() {
    check_create(
        "--name web -p 8000-8002:80 app:1",
        expect![[r#"
        - "Ports": []
        + "Ports": [
        + "Protocol": "tcp"
        + "TargetPort": 80
        + "PublishedPort": 8000
        + "PublishMode": "ingress"
        + "Protocol": "tcp"
        + "TargetPort": 80
        + "PublishedPort": 8001
        + "PublishMode": "ingress"
        + "Protocol": "tcp"
        + "TargetPort": 80
        + "PublishedPort": 8002
        + "PublishMode": "ingress"
        + ]
    "#]],
    );
    check_create(
        "--name web -e 'AT={{.Node.Hostname}}' --hostname 'web-{{.Task.Slot}}' --mount \
         'source=data-{{.Task.Slot}},target=/data/' app:1",
        expect![[r#"
            + "Hostname": "web-{{.Task.Slot}}"
            + "Env": [
            + "AT={{.Node.Hostname}}"
            + ]
            + "Mounts": [
            + "Type": "volume"
            + "Source": "data-{{.Task.Slot}}"
            + "Target": "/data"
            + ]
        "#]],
    );
    check_create(
        r#"--name web --mount 'type=bind,"source=./a,b",target=/data' app:1"#,
        expect![[r#"
        + "Mounts": [
        + "Type": "bind"
        + "Source": "/home/me/shop/a,b"
        + "Target": "/data"
        + ]
    "#]],
    );
    check_create(
        r#"--name web --constraint 'node.labels.zone=="a"' --constraint "node.labels.jobs==''" app:1"#,
        expect![[r#"
            - "Placement": {}
            + "Placement": {
            + "Constraints": [
            + "node.labels.zone==a"
            + "node.labels.jobs==''"
            + ]
        "#]],
    );
}

#[test]
fn values_that_slipped() {
    check_create(
        "--name web -p 80 80 app:1",
        expect![[r#"
        exit code 2: the image would be 80, and app:1 its command; write -p 80:80 if the number belongs to the flag, or 80:latest for an image of that name
    "#]],
    );
    check_create(
        "--name web -e PORT 80 app:1",
        expect![[r#"
        exit code 2: the image would be 80, and app:1 its command; write -e PORT=80 if the number belongs to the flag, or 80:latest for an image of that name
    "#]],
    );
    check_create(
        "--name web -p 80 2048 --fast",
        expect![[r#"
        - "Image": "app:1"
        - "Ports": []
        + "Image": "2048"
        + "Args": [
        + "--fast"
        + ]
        + "Ports": [
        + "Protocol": "tcp"
        + "TargetPort": 80
        + "PublishMode": "ingress"
        + ]
    "#]],
    );
    check_create(
        "--name web -e HOME 2048 serve",
        expect![[r#"
        - "Image": "app:1"
        + "Image": "2048"
        + "Args": [
        + "serve"
        + ]
        + "Env": [
        + "HOME=/home/me"
        + ]
    "#]],
    );
    check_create(
        "--name web -e 'A 1' app:1",
        expect![[r#"
            exit code 2: error: invalid value 'A 1' for '--env <VARIABLE>': invalid environment entry "A 1": there is no = between its name and its value; write it like KEY=value, or KEY to use the value from your environment
        "#]],
    );
    check_create(
        "--name web -e '“A=1”' app:1",
        expect![[r#"
            exit code 2: error: invalid value '“A=1”' for '--env <VARIABLE>': invalid environment entry "“A=1”": its name cannot begin or end with '“'; write it like KEY=value, or KEY to use the value from your environment
        "#]],
    );
    check_create(
        "--name web -l 'title=“Shop”' app:1",
        expect![[r#"
        + "Labels": {
        + "title": "“Shop”"
    "#]],
    );
    check_create(
        "--name web --hostname '{{.Node.Hostnam}}' app:1",
        expect![[r#"
            exit code 2: muster cannot fill in the placeholder "{{.Node.Hostnam}}"; use {{.Service.ID}}, {{.Service.Name}}, {{.Service.Labels}}, {{index .Service.Labels "KEY"}}, {{.Node.ID}}, {{.Node.Hostname}}, {{.Node.Platform.OS}}, {{.Node.Platform.Architecture}}, {{.Task.ID}}, {{.Task.Name}} or {{.Task.Slot}}, also with if … else … end, eq, ne, and, or, not, printf and join; write {{"{{"}} for literal braces
        "#]],
    );
    check_create(
        "--name web -p 8080:8000,9090:9000 app:1",
        expect![[r#"
            exit code 2: error: invalid value '8080:8000,9090:9000' for '--publish <PORT>': invalid port "8080:8000,9090:9000": it holds several ports, and each needs a flag or an entry of its own; write it like 8000:80, 80, 8000-8002:80-82 or published=8000,target=80,mode=host,protocol=tcp
        "#]],
    );
    check_create(
        "--name web https://docker.io/library/app:1",
        expect![[r#"
            exit code 2: invalid image "https://docker.io/library/app:1": it starts with https://; leave out https://
        "#]],
    );
    check_create(
        "--name web 'app:1.0 '",
        expect![[r#"
        exit code 2: invalid image "app:1.0 ": the tag may have letters, digits, _ . and - (128 at most); write it like app:1.0 or registry.example:5000/team/app:1.0
    "#]],
    );
    check_create(
        "--name web --mode Global --update-order START-FIRST --restart-delay Auto app:1",
        expect![[r#"
        - "Replicated": {
        - "Replicas": 1
        + "Global": {}
        + "Order": "start-first"
    "#]],
    );
}

#[test]
fn resources_and_placement() {
    check_create(
        "--name web --limit-cpu 1.5 --limit-memory 2g --limit-pids 100 --reserve-cpu 1 \
         --reserve-memory 1g app:1",
        expect![[r#"
            - "Limits": {}
            - "Reservations": {}
            + "Limits": {
            + "NanoCPUs": 1500000000
            + "MemoryBytes": 2147483648
            + "Pids": 100
            + "Reservations": {
            + "NanoCPUs": 1000000000
            + "MemoryBytes": 1073741824
        "#]],
    );
    check_create(
        "--name web --constraint node.labels.zone==a --placement-pref spread=node.labels.rack \
         --replicas-max-per-node 2 app:1",
        expect![[r#"
            - "Placement": {}
            + "Placement": {
            + "Constraints": [
            + "node.labels.zone==a"
            + ]
            + "Preferences": [
            + "Spread": {
            + "SpreadDescriptor": "node.labels.rack"
            + ]
            + "MaxReplicas": 2
        "#]],
    );
}

#[test]
fn health() {
    check_create(
        "--name web --health-cmd 'curl -f localhost' --health-interval 1s --health-retries 5 app:1",
        expect![[r#"
            + "Healthcheck": {
            + "Test": [
            + "CMD-SHELL"
            + "curl -f localhost"
            + ]
            + "Interval": 1000000000
            + "Timeout": 5000000000
            + "Retries": 5
            + "StartPeriod": 0
        "#]],
    );
    check_create(
        "--name web --health-http :80/up --health-timeout 2s --health-start-period 1m app:1",
        expect![[r#"
        + "Healthcheck": {
        + "Test": [
        + "HTTP"
        + "80/up"
        + ]
        + "Interval": 5000000000
        + "Timeout": 2000000000
        + "Retries": 3
        + "StartPeriod": 60000000000
    "#]],
    );
    check_create(
        "--name web --health-tcp 80 app:1",
        expect![[r#"
        + "Healthcheck": {
        + "Test": [
        + "TCP"
        + "80"
        + ]
        + "Interval": 5000000000
        + "Timeout": 5000000000
        + "Retries": 3
        + "StartPeriod": 0
    "#]],
    );
    check_create(
        "--name web --no-healthcheck app:1",
        expect![[r#"
        + "Healthcheck": {
        + "Test": [
        + "NONE"
        + ]
    "#]],
    );
    check_create(
        "--name web --health-interval 1s app:1",
        expect![[r#"
            + "Healthcheck": {
            + "Interval": 1000000000
        "#]],
    );
    check_create(
        r#"--name web --health-cmd '["CMD","/demo-app","check"]' --health-start-period 0 app:1"#,
        expect![[r#"
        + "Healthcheck": {
        + "Test": [
        + "CMD"
        + "/demo-app"
        + "check"
        + ]
        + "Interval": 5000000000
        + "Timeout": 5000000000
        + "Retries": 3
        + "StartPeriod": 0
    "#]],
    );
    check_create(
        "--name web --health-tcp 80 --no-healthcheck app:1",
        expect![[r#"
        exit code 2: error: the argument '--health-tcp <PORT>' cannot be used with '--no-healthcheck[=<BOOL>]'
    "#]],
    );
    check_create(
        "--name web --health-tcp 80 --health-cmd true app:1",
        expect![[r#"
        exit code 2: error: the argument '--health-tcp <PORT>' cannot be used with '--health-cmd <COMMAND>'
    "#]],
    );
}

#[test]
fn restart_and_rollouts() {
    check_create(
        "--name web --restart-condition on-failure --restart-delay 3s --restart-max-attempts 4 \
         --restart-window 1m app:1",
        expect![[r#"
            - "Condition": "any"
            + "Condition": "on-failure"
            + "Delay": 3000000000
            + "MaxAttempts": 4
            + "Window": 60000000000
        "#]],
    );
    check_create(
        "--name web --update-parallelism 0 --update-delay 1s --update-order stop-first \
         --update-failure-action pause --update-monitor 9s --update-max-failure-ratio 0.1 \
         --update-progress-deadline 0s app:1",
        expect![[r#"
            - "FailureAction": "rollback"
            + "Parallelism": 0
            + "Delay": 1000000000
            + "Monitor": 9000000000
            + "MaxFailureRatio": 0.1
            + "Order": "stop-first"
            + "ProgressDeadline": 0
        "#]],
    );
    check_create(
        "--name web --rollback-parallelism 3 --rollback-failure-action continue app:1",
        expect![[r#"
        - "FailureAction": "pause"
        + "Parallelism": 3
        + "FailureAction": "continue"
    "#]],
    );
    check_create(
        "--name web --rollback-failure-action rollback app:1",
        expect![[r#"
        exit code 2: error: invalid value 'rollback' for '--rollback-failure-action <ACTION>'
    "#]],
    );
    check_create(
        "--name web --update-order first app:1",
        expect![[r#"
        exit code 2: error: invalid value 'first' for '--update-order <ORDER>'
    "#]],
    );
}

#[test]
fn rejects() {
    check_create(
        "--name web --mode global --replicas 2 app:1",
        expect![[r#"
            exit code 2: --replicas has no meaning with one task on each node; leave out --replicas or --mode
        "#]],
    );
    check_create(
        "--name=-web app:1",
        expect![[r#"
            exit code 2: a service cannot be called "-web"; use up to 63 letters, digits, - and _, with a letter or digit at each end
        "#]],
    );
    check_create(
        "--name web UPPER:1",
        expect![[r#"
        exit code 2: invalid image "UPPER:1": its name has capital letters; write it like app:1.0 or registry.example:5000/team/app:1.0
    "#]],
    );
    check_create(
        "--name web --replicas 1000000 app:1",
        expect![[r#"
        exit code 2: error: invalid value '1000000' for '--replicas <N>': invalid number of replicas "1000000": it is too large; write a whole number from 0 to 10000
    "#]],
    );
    check_create(
        "--name web --limit-memory 10q app:1",
        expect![[r#"
        exit code 2: error: invalid value '10q' for '--limit-memory <BYTES>': invalid amount of memory "10q": its unit is not one of b, k, m, g and t; write it in bytes or like 512m, 1.5g or 64MiB
    "#]],
    );
    check_create(
        "--name web --stop-grace-period 10 app:1",
        expect![[r#"
        exit code 2: error: invalid value '10' for '--stop-grace-period <DURATION>': invalid duration "10": it has no unit; write it like 10s, 1m30s or 500ms
    "#]],
    );
    check_create(
        "--name web --cap-add FLY app:1",
        expect![[r#"
        exit code 2: there is no capability "CAP_FLY"; use a name like NET_ADMIN or CAP_SYS_TIME, or ALL
    "#]],
    );
    check_create(
        "--name web --constraint zone=a app:1",
        expect![[r#"
        exit code 2: error: invalid value 'zone=a' for '--constraint <CONSTRAINT>': invalid constraint "zone=a": it has neither == nor !=; write it like node.labels.zone==a or node.hostname!=db1
    "#]],
    );
    check_create(
        "--name web --env-file gone.env app:1",
        expect![[r#"
        exit code 1: cannot read the env file gone.env: entity not found; name a file that exists
    "#]],
    );
}

#[test]
fn restarts_that_contradict_themselves() {
    check_create(
        "--name web --restart-condition none --restart-max-attempts 3 app:1",
        expect![[r#"
            exit code 2: --restart-condition none never replaces a finished task, so --restart-max-attempts has no effect; leave one of the two out, or give another condition
        "#]],
    );
    check_create(
        "--name web --restart-condition none --restart-delay 5s app:1",
        expect![[r#"
            exit code 2: --restart-condition none never replaces a finished task, so --restart-delay has no effect; leave one of the two out, or give another condition
        "#]],
    );
    check_create(
        "--name web --restart-condition none --restart-window 5s app:1",
        expect![[r#"
            exit code 2: --restart-condition none never replaces a finished task, so --restart-window has no effect; leave one of the two out, or give another condition
        "#]],
    );
    check_create(
        "--name web --restart-window 1m app:1",
        expect![[r#"
            + "Window": 60000000000
            warning: --restart-window has no effect without a maximum number of attempts; give --restart-max-attempts too, or reset the window with --restart-window 0s
        "#]],
    );
    check_create(
        "--name web --restart-window 1m --restart-max-attempts 3 app:1",
        expect![[r#"
        + "MaxAttempts": 3
        + "Window": 60000000000
    "#]],
    );
    check_create(
        "--name web --restart-condition none --restart-max-attempts 0 --restart-delay auto app:1",
        expect![[r#"
        - "Condition": "any"
        + "Condition": "none"
    "#]],
    );
}

#[test]
fn an_order_that_a_slot_cannot_follow() {
    let host = "--publish published=8000,target=80,mode=host";
    check_create(
        &format!("--name web --update-order start-first {host} app:1"),
        expect![[r#"
            - "Ports": []
            + "Order": "start-first"
            + "Ports": [
            + "Protocol": "tcp"
            + "TargetPort": 80
            + "PublishedPort": 8000
            + "PublishMode": "host"
            + ]
            warning: --update-order start-first with host port 8000 needs a node without a task of the service, and without such a node each update waits until its progress deadline and fails; --update-order auto stops the old task first
        "#]],
    );
    check_create(
        &format!("--name web --mode global --rollback-order start-first {host} app:1"),
        expect![[r#"
            - "Replicated": {
            - "Replicas": 1
            - "Ports": []
            + "Global": {}
            + "Order": "start-first"
            + "Ports": [
            + "Protocol": "tcp"
            + "TargetPort": 80
            + "PublishedPort": 8000
            + "PublishMode": "host"
            + ]
            warning: --rollback-order start-first with host port 8000 can never start a second task on the same node, so each rollback of this global service waits until its progress deadline and fails; use --rollback-order auto, which stops the old task first
        "#]],
    );
    check_create(
        "--name web --update-order start-first --mount source=data,target=/v app:1",
        expect![[r#"
            + "Mounts": [
            + "Type": "volume"
            + "Source": "data"
            + "Target": "/v"
            + ]
            + "Order": "start-first"
        "#]],
    );
    check_create(
        "--name web --update-order start-first --mount source=data,target=/v,ro -p 80:80 app:1",
        expect![[r#"
        - "Ports": []
        + "Mounts": [
        + "Type": "volume"
        + "Source": "data"
        + "Target": "/v"
        + "ReadOnly": true
        + ]
        + "Order": "start-first"
        + "Ports": [
        + "Protocol": "tcp"
        + "TargetPort": 80
        + "PublishedPort": 80
        + "PublishMode": "ingress"
        + ]
    "#]],
    );
    check_create(
        "--name web --update-order start-first -p target=80,mode=host app:1",
        expect![[r#"
        - "Ports": []
        + "Order": "start-first"
        + "Ports": [
        + "Protocol": "tcp"
        + "TargetPort": 80
        + "PublishMode": "host"
        + ]
    "#]],
    );
}

#[test]
fn networks_and_names() {
    check_create(
        "--name web --network app --network name=shop,alias=db,alias=sql --endpoint-mode DNSRR \
         --add-host db:10.0.0.5 --dns 10.0.0.2 --dns fd00::2 --dns-search example.org \
         --dns-option timeout:2 app:1",
        expect![[r#"
            - "Mode": "vip"
            + "Hosts": [
            + "10.0.0.5 db"
            + ]
            + "DNSConfig": {
            + "Nameservers": [
            + "10.0.0.2"
            + "fd00::2"
            + ]
            + "Search": [
            + "example.org"
            + ]
            + "Options": [
            + "timeout:2"
            + ]
            + "Networks": [
            + "Target": "app"
            + "Target": "shop"
            + "Aliases": [
            + "db"
            + "sql"
            + ]
            + ]
            + "Mode": "dnsrr"
        "#]],
    );
    check_create(
        "--name web --network Host app:1",
        expect![[r#"
            + "Networks": [
            + "Target": "host"
            + ]
        "#]],
    );
    let mut rejected = String::new();
    for flags in [
        "--network host --network app",
        "--network host --publish 80:80",
        "--network none --publish 80",
        "--network bridge",
        "--network ingress",
        "--network container:web",
        "--network name=Host,alias=x",
        "--network app,shop",
        "--network app --network app",
        "--endpoint-mode lvs",
        "--add-host db",
        "--dns example.org",
        "--dns-search 'a b'",
        "--dns-option ''",
    ] {
        let error = create(&format!("{flags} app:1")).expect_err(flags);
        rejected += &format!("{error}\n");
    }
    expect![[r#"
        a service in the network of its nodes can have no other network and no published ports; leave them out, because its processes already listen at the addresses of the nodes
        a service in the network of its nodes can have no other network and no published ports; leave them out, because its processes already listen at the addresses of the nodes
        a service in the network none can have no published ports and no routes; leave out one of the two
        error: invalid value 'bridge' for '--network <NETWORK>': invalid network "bridge": it is the engine's own network, which cannot be chosen yet; leave it out, or name one that `muster network ls` lists
        error: invalid value 'ingress' for '--network <NETWORK>': invalid network "ingress": published ports need no network of their own; leave it out, and publish ports with --publish
        error: invalid value 'container:web' for '--network <NETWORK>': invalid network "container:web": the network of another container cannot be shared; put both services in one network that `muster network create` creates
        error: invalid value 'name=Host,alias=x' for '--network <NETWORK>': invalid network "name=Host,alias=x": services have no other names in the network of the node; write host
        error: invalid value 'app,shop' for '--network <NETWORK>': invalid network "app,shop": it is not the name of one network; write it like app or name=app,alias=db
        network "app" is given twice; leave one of them out
        error: invalid value 'lvs' for '--endpoint-mode <MODE>'
        error: invalid value 'db' for '--add-host <NAME:ADDRESS>': invalid host "db": it has no address; write it like db:10.0.0.5
        error: invalid value 'example.org' for '--dns <ADDRESS>': invalid address "example.org": it is not an IP address; write it like 10.0.0.2
        "a b" is not a search domain; write it like example.org, or . for none
        "" is not a resolver option; write it like timeout:2; `man resolv.conf` lists them
    "#]].assert_eq(&rejected);
}
