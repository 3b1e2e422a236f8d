//! The command line on a laptop, through ssh and with tokens, and the audit log of what it does.

use muster_lab::require;
use muster_tests::{
    binary, busybox,
    daemon::Engine,
    laptop::{Laptop, NODES},
};

const COMPOSE: &str = r#"
x-muster: {context: prod}
services:
  web:
    image: remote-test:1
    command: [sh, -c, "echo hello; exec serve"]
    environment: {PASSWORD: hunter2}
    secrets: [key]
    volumes: ["data:/data"]
secrets: {key: {file: key.txt}}
volumes: {data: {}}
"#;

/// The remote `PATH` has no docker but the link to muster.
const SSH_SETUP: &str = r#"
mkdir -p /run/sshd remote && ln -s ../muster remote/muster && ln -s muster remote/docker
ssh-keygen -qN '' -t ed25519 -f host_key && ssh-keygen -qN '' -t ed25519 -f user_key
printf '#!/bin/sh\nexec /usr/bin/ssh -F none -i %s/user_key -oUserKnownHostsFile=%s/known -oBatchMode=yes "$@"' $HOME $HOME >ssh
chmod +x ssh
"#;
const SSHD: &str = r#"exec /usr/sbin/sshd -D -f /dev/null -E $HOME/sshd.log -h $HOME/host_key -oAuthorizedKeysFile=$HOME/user_key.pub \
    -oStrictModes=no -oPidFile=none -oUsePAM=yes -o "SetEnv=PATH=$HOME/remote HOME=$HOME MUSTER_HOST=$SOCKET""#;

fn laptop() -> Laptop {
    let laptop = Laptop::new(binary(), &Engine::Embedded, NODES);
    laptop.load_busybox(&["remote-test:1"]);
    laptop.write("compose.yml", COMPOSE);
    laptop.write("key.txt", "hunter2");
    laptop
}

#[muster_lab::test(full(embedded))]
fn ssh_carries_each_command_in_one_connection_to_a_manager_that_works() {
    require!(busybox::present().and_then(|()| require::command(&["test", "-x", "/usr/sbin/sshd"])));
    let mut laptop = laptop();
    laptop.ok(SSH_SETUP);
    let _servers = [0, 1].map(|host| laptop.spawn(host, &format!("SOCKET=$SOCKET{host}; {SSHD}")));
    laptop.until("[ $(grep -c 'listening on 0.0.0.0' sshd.log) = 2 ]");
    laptop.fails(
        "muster -H ssh://$HOST0 node ls",
        "Host key verification failed; run `ssh ssh://",
    );
    laptop.ok(
        "echo \"* $(<host_key.pub)\" >known; muster context add prod ssh://$HOST2 \
         ssh://root@$HOST0",
    );
    laptop.fails(
        "muster -H ssh://$HOST0 stack deploy -c compose.yml shop",
        "the file is for the context \"prod\"",
    );
    laptop.ok("muster context use prod; muster stack deploy -c compose.yml shop");
    assert_eq!(laptop.ok("grep -c Accepted sshd.log"), "1");
    // The proxy needs longer than the default of ConnectTimeout.
    laptop.ok(
        r"mkdir slow; sed 's/-F none/-F slow.conf/' ssh >slow/ssh; chmod +x slow/ssh
        echo ProxyCommand sh -c \'sleep 6\; exec busybox nc %h %p\' >slow.conf
        PATH=$PWD/slow:$PATH muster -H ssh://$HOST1 node ls",
    );
    let job = "MUSTER_HOST=ssh://$HOST0 MUSTER_CONTEXT=prod muster stack deploy --dry-run \
               -c compose.yml shop";
    laptop.fails(job, "name that one with --context");
    let job = format!("MUSTER_CONFIG=$PWD/none {job}");
    laptop.ok(&job);
    laptop.fails(&format!("{job} -H ssh://$HOST0"), "is for the context");
    laptop.ok(
        "muster context add all ssh://$HOST2 ssh://$HOST0 ssh://$HOST1:22; muster context use all",
    );
    laptop.ok("head -c 5000000 /dev/urandom >big; muster exec -i shop_web cat <big | cmp - big");
    laptop.ok(
        "mkfifo keys; script -qec 'muster exec -it shop_web tty' /dev/null <>keys | grep /dev/pts",
    );
    laptop.fails("muster leave", "a single host");
    laptop.fails(
        "muster context add one ssh://$HOST1; MUSTER_CONTEXT=one muster leave --force",
        "context one is in use",
    );
    assert_eq!(
        laptop.ok("DOCKER_HOST=ssh://$HOST1 docker service ls --format '{{.Name}}'"),
        "shop_web"
    );
    for (line, offered) in [
        ("service logs -f sh", "shop_web"),
        ("--context=prod stack ps ", "shop"),
        ("stack logs shop ", "web"),
        ("volume restore shop_data --from ", "latest"),
        ("volume rm x ", "shop_data"),
        ("--context p", "prod"),
        ("dashb", "dashboard"),
    ] {
        let script = r#"set +e; . <(muster completion bash); COMP_POINT=${#COMP_LINE} COMP_WORDS=($COMP_LINE) COMP_CWORD=1
            _muster_names muster "${COMP_LINE##* }" muster; echo ${COMPREPLY[*]}"#;
        laptop.until(&format!(
            "COMP_LINE='muster {line}'; {script} | grep -x {offered}"
        ));
    }
    laptop.cluster[0].stop();
    laptop.until(
        "muster service logs shop_web >/dev/null && muster audit --filter by=root | grep 'stack \
         deploy'",
    );
    laptop.fails(
        "muster -H ssh://$HOST2,ssh://$HOST0 node ls",
        "no manager can be reached",
    );
    laptop.cluster[0].restart();
}

#[muster_lab::test(full(embedded))]
fn a_context_learns_the_managers_and_stays_with_its_cluster() {
    require!(require::command(&["test", "-x", "/usr/sbin/sshd"]));
    let laptop = Laptop::new(binary(), &Engine::Embedded, 1);
    laptop.ok(SSH_SETUP);
    let _servers =
        [0, 1, 2].map(|host| laptop.spawn(host, &format!("SOCKET=$SOCKET{host}; {SSHD}")));
    laptop.until("[ $(grep -c 'listening on 0.0.0.0' sshd.log) = 3 ]");
    laptop.ok(r#"echo "* $(<host_key.pub)" >known
        admin cluster update --access-port 7443; admin token create ci --role admin >token
        muster context add ssh ssh://root@$HOST0; muster context add --token-file token tls https://$HOST0:7443
        admin node ls -q --filter role=manager >first; echo content >content"#);
    let list_nodes = "muster --context ssh node ls; muster --context tls node ls";
    laptop.until(list_nodes);
    laptop.ok("admin node promote $(admin node ls -q --filter role=worker)");
    laptop.cluster.wait_managers(0, NODES);
    laptop.until(&format!(
        "{list_nodes}; [ $(muster context ls --format '{{{{.Managers}}}}' | grep -c ',.*,') = 2 ]"
    ));
    laptop.ok("cp .config/muster/contexts.json learned.json");

    laptop.hosts.cut(0);
    laptop.until(list_nodes);
    // The next command does not begin with the host that is off.
    laptop.ok("grep last_used .config/muster/contexts.json >last");
    laptop.ok(r#"[ $(grep -c -e "$HOST1" -e "$HOST2" last) = 2 ]"#);
    laptop.hosts.heal(0);
    laptop.cluster.wait_managers(1, NODES);

    laptop.until("muster -H $SOCKET1 node demote $(<first)");
    laptop.until("admin leave");
    laptop.ok("admin init --advertise-addr $HOST0; admin cluster update --access-port 7443");
    laptop.ok(
        r#"cp learned.json .config/muster/contexts.json; echo "$HOST0 $(<host_key.pub)" >known"#,
    );
    let said = laptop.fails(
        "muster --context ssh secret create ssh content",
        "it is in another cluster",
    );
    assert!(said.contains("Host key verification failed"), "{said}");
    laptop.ok(r#"echo "* $(<host_key.pub)" >known"#);
    laptop.until("muster --context ssh secret create ssh content");
    laptop.until("muster --context tls secret create tls content");
    let names = "secret ls --format '{{.Name}}' | sort";
    assert_eq!(
        laptop.ok(&format!("muster -H $SOCKET1 {names}")),
        "ssh\ntls"
    );
    assert_eq!(laptop.ok(&format!("admin {names}")), "");
}

#[muster_lab::test(gate(embedded))]
fn a_token_works_until_it_is_removed_and_the_audit_log_has_its_calls() {
    require!(busybox::present());
    let mut laptop = laptop();
    laptop.fails(
        "MUSTER_TOKEN=$(admin token create brief --role viewer --expires 1s | tee brief) \
                  muster -H https://$HOST0:7443 node ls",
        "--access-port",
    );
    let token = laptop.add_token("prod", "--role deployer --stack shop");
    laptop.ok(
        "muster context use prod; muster stack deploy -c compose.yml shop; muster exec shop_web \
         echo hunter2; muster secret create shop_more key.txt",
    );
    laptop.fails("muster join-token manager", "needs the role admin");
    laptop.until(
        "! MUSTER_TOKEN=$(<brief) muster -H https://$HOST1:7443 node ls 2>said && grep 'token \
         brief expired' said",
    );
    let altered = |at: usize| {
        format!(
            "{}{}{}",
            &token[..at],
            if &token[at..=at] == "0" { 1 } else { 0 },
            &token[at + 1..]
        )
    };
    for (wrong, reason) in [
        (altered(130), "wrong or was removed"),
        (altered(30), "the token was not sent"),
        (token[..99].to_owned(), "incomplete"),
        (String::new(), "needs a token"),
    ] {
        laptop.fails(
            &format!("MUSTER_TOKEN={wrong} muster -H https://$HOST1:7443 node ls"),
            reason,
        );
    }
    // The other sockets name their users too.
    laptop.ok(r#"dir=${SOCKET1%/*}; chmod o+rx $dir; chmod o+rw $dir/docker.sock
        setpriv --reuid nobody curl -fs --unix-socket $dir/docker.sock -XDELETE http://docker/secrets/shop_more
        curl -s --unix-socket $dir/read-only/docker.sock -XDELETE http://docker/services/shop_web"#);
    laptop.ok("admin ca rotate");
    let leader = laptop.cluster.leader();
    laptop.cluster[leader].kill();
    laptop.until("muster service ls");
    laptop.cluster[leader].restart();
    laptop.cluster.wait_managers(0, NODES);

    let listed = "--format '{{.By}} {{.Action}} {{.Object}} {{.Result}}' | sed 's/@[^ ]*//'";
    let expected = "prod stack deploy shop ok\nprod exec shop_web.1 ok\nprod secret create \
                    shop_more ok\nprod join-token manager denied\nnobody secret rm shop_more ok";
    laptop.write("expected", &format!("{expected}\n"));
    laptop.until(&format!(
        "admin audit --filter by=prod --filter by=nobody {listed} | sort | diff - <(sort expected)"
    ));
    laptop.ok("admin audit --filter action=exec --format '{{.From}}' | grep '[0-9]'");
    let all = laptop.ok(&format!("admin audit {listed}"));
    for line in [
        "root join-token manager ok",
        "root token create prod ok",
        "root init  ok",
        "root join  ok",
        "(unknown) node ls  denied",
        "root docker DELETE /services/shop_web denied",
    ] {
        assert!(all.contains(line), "{line} in {all}");
    }
    for node in laptop.cluster.nodes() {
        let files = laptop.until(&format!(
            "cd {}/audit; grep -q nobody@ */*; cat */*",
            node.data_dir().display()
        ));
        assert!(
            files.contains("stack deploy")
                && !files.contains("hunter2")
                && !files.contains(&token[83..]),
            "{files}"
        );
    }
    for event in ["service create", "task exec", "cluster deny"] {
        laptop.until(&format!(
            "! muster token ls; admin events --since 1h --until 0s | grep '{event} .*by=prod'"
        ));
    }

    laptop.until("muster exec shop_web true && muster service logs shop_web | grep hello");
    let streams = [
        "service logs -f shop_web",
        "exec shop_web sh -c 'echo hello; sleep 999'",
    ];
    let _streams = [0, 1].map(|at| {
        laptop.spawn(
            NODES,
            &format!(
                "muster {} &>stream{at} || echo ended >>stream{at}",
                streams[at]
            ),
        )
    });
    laptop.until("grep hello stream0; grep hello stream1");
    laptop.ok("admin token rm prod");
    laptop.until("for file in stream?; do cat $file; grep removed $file; grep ended $file; done");
}
