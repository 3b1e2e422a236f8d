//! `cp`, `port-forward`, `service restart` and Ctrl-C from a laptop with a token.

use muster_lab::require;
use muster_tests::{binary, busybox, engine, laptop::Laptop};

/// The service `shop_db` runs as user 1000 on a worker. The context `ci` may use it, and `olga` may only restart it.
fn laptop() -> Laptop {
    let laptop = Laptop::new(binary(), &engine::real(), 1);
    laptop.load_busybox(&["app:1"]);
    laptop.write(
        "compose.yml",
        r#"
services:
  db:
    image: app:1
    user: "1000:1000"
    command: [sh, -c, "httpd -p 127.0.0.1:8081 -h /tmp; exec serve"]
    tmpfs: [/memory]
    mem_limit: 64m
    configs: [site]
    deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 1ms}}
configs: {site: {content: "as deployed"}}
"#,
    );
    laptop.add_token("olga", "--role operator --stack shop");
    laptop.add_token("ci", "--role deployer --stack shop");
    laptop.ok("muster context use ci; muster stack deploy -c compose.yml shop");
    laptop
}

#[muster_lab::test(full(embedded, docker), lease = 15)]
fn cp_carries_trees_both_ways_and_stays_inside_the_container() {
    require!(busybox::present());
    let laptop = laptop();
    laptop.ok(
        r#"mkdir -p 'tree/a b' tree/empty; head -c 20000000 /dev/urandom >'tree/a b/large'; ln -s 'a b/large' tree/link
        echo '$(x)' >tree/$(printf 'n%.0s' {1..200}); chmod 600 tree/nnn*
        muster cp tree shop_db:/memory; muster cp shop_db.1:/memory/tree back
        diff -r --no-dereference tree back; [ $(stat -c %a back/nnn*) = 600 ]
        muster exec shop_db sh -c 'cat /memory/tree/nnn*'
        muster cp shop_db:/site .; grep 'as deployed' site

        muster exec shop_db ln -s ../../../../../etc /tmp/up; muster cp shop_db:/tmp/up/passwd .; grep ^app: passwd
        muster cp shop_db:/ root; [ -f root/bin/busybox ] && [ -z "$(ls root/proc)$(ls root/sys)" ]
        muster cp site shop_db:/tmp/up/copied; muster exec shop_db cat /etc/copied; [ ! -e /etc/copied ]
        truncate -s 50M more; muster cp more shop_db:/tmp"#,
    );
    for (line, said) in [
        ("cp shop_db:/missing .", "No such file"),
        ("cp missing shop_db:/tmp", "No such file"),
        ("cp tree shop_db:/missing/below", "No such file"),
        ("cp tree shop_db:/etc/passwd", "no directory"),
        ("cp site shop_db:/site", "it is mounted"),
        ("cp shop_db:/proc/1/environ .", "belongs to the kernel"),
        // It would fit if the first copy were not charged to the task.
        ("cp more shop_db:/memory", "count as memory"),
        ("cp site back", "must be in a container"),
        ("--context olga cp shop_db:/site .", "role deployer"),
    ] {
        laptop.fails(&format!("muster {line}"), said);
    }
    laptop.ok("muster exec shop_db grep ' /site ' /proc/mounts");
    laptop.until(
        "admin audit >records; grep 'ci.*shop_db.1.*cp-to:/memory' records
        grep 'olga.*exec.*denied' records",
    );
}

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn port_forward_reaches_the_loopback_of_a_task_across_a_restart() {
    require!(busybox::present());
    let laptop = laptop();
    laptop.fails(
        "muster --context olga port-forward shop_db 80",
        "role deployer",
    );
    let _forward = laptop.spawn(
        3,
        "muster port-forward shop_db 8080:80 8081 9000:9 2>warnings",
    );
    let get = "curl -fsm 5 http://127.0.0.1:8081/";
    let first = laptop.until(get);
    laptop.ok(
        "muster exec shop_db sh -c 'head -c 20000000 /dev/urandom >/tmp/large'
        sum=$(muster exec shop_db md5sum /tmp/large | cut -c-32)
        for n in {1..5}; do curl -fs http://127.0.0.1:8080/large | md5sum >sum$n & done; wait
        [ $(cat sum? | grep -c $sum) = 5 ]
        curl -s http://127.0.0.1:9000/ && exit 1; true",
    );
    laptop.until(
        "grep 'no connection at port 9' warnings; admin audit | grep 'ci.*port-forward:8081'",
    );
    laptop.fails(
        "muster port-forward shop_db 8081",
        "cannot listen on 127.0.0.1:8081",
    );

    laptop.fails("muster service restart shop_db shop_typo", "shop_typo");
    assert_eq!(laptop.ok(get), first);
    laptop.ok(
        "muster service restart --dry-run shop_db | grep 'replace shop_db.1'
        muster --context olga service restart shop_db",
    );
    assert_ne!(laptop.until(get), first);
    laptop.ok(
        "muster stack deploy -c compose.yml --dry-run shop | grep 'shop_db, which is unchanged'",
    );
}

#[muster_lab::test(full(embedded), lease = 15)]
fn a_wait_that_ctrl_c_ends_is_no_success() {
    require!(busybox::present());
    let laptop = laptop();
    for command in [
        "service update --health-cmd false --health-start-period 5m shop_db",
        "restart --project-name shop",
    ] {
        // The command ignores the signal until it waits.
        let script = format!(
            "trap '' INT; muster {command} >&2 &
            for attempt in {{1..600}}; do kill -INT $! 2>/dev/null || break; sleep 0.1; done
            wait $!"
        );
        let said = laptop.fails(&script, "continues in the background");
        assert!(!said.contains("restarted service"), "{said}");
    }
}
