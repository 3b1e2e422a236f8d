//! Every RPC with every role, and every guarded field of a spec.

use std::fmt::Write;

use http_body_util::{BodyExt, Full};
use muster_cli::{
    commands::service::update::PreparedUpdate,
    connect::{Daemon, Host},
};
use muster_lab::{hosts, require};
use muster_proto::{rights, v1};
use muster_tests::{binary, daemon::Engine, engine::block_on, laptop::Laptop};
use muster_types::service::ServiceSpec;
use prost::{Message, bytes::Bytes};
use tonic::{Code, Status, body::Body};
use tower::ServiceExt;

const ROLES: [&str; 4] = ["viewer", "operator", "deployer", "admin"];
const COMPOSE: &str = r#"
services:
  web:
    image: app:1
    environment: {PASSWORD: hunter2, MUSTER_SIM_LOG: hello}
    volumes: ["data:/data"]
    secrets: [key]
    configs: [site]
    x-muster: {routes: ["$STACK.example.test:80"]}
volumes: {data: {}}
secrets: {key: {environment: STACK}}
configs: {site: {content: hunter2}}
"#;

/// The other stack's name begins with that of the tokens' own.
fn two_stacks() -> Laptop {
    let laptop = Laptop::new(binary(), &Engine::Sim, 3);
    laptop.write("compose.yml", COMPOSE);
    laptop.ok(
        "STACK=shop admin stack deploy -c compose.yml shop; STACK=other admin stack deploy -c \
         compose.yml shop_other",
    );
    laptop.ok("admin stack allow shop --route shop.example.test");
    laptop
}

async fn connect(address: &str, token: &str) -> Daemon {
    let mut host: Host = address.parse().expect("an address");
    host.token = token.parse().ok();
    Daemon::connect(&host).await.expect("a connection")
}

/// Returns the beginning of the response.
async fn call(daemon: &Daemon, rpc: &str, message: &[u8]) -> Result<String, Status> {
    let body = [
        &[0][..],
        &u32::try_from(message.len())
            .expect("a length")
            .to_be_bytes(),
        message,
    ]
    .concat();
    let request =
        http::Request::post(format!("/muster.v1.{rpc}")).header("content-type", "application/grpc");
    let mut response = daemon
        .transport()
        .oneshot(
            request
                .body(Body::new(Full::<Bytes>::from(body)))
                .expect("a request"),
        )
        .await?;
    Status::from_header_map(response.headers()).map_or(Ok(()), Err)?;
    let first = response
        .body_mut()
        .frame()
        .await
        .transpose()?
        .and_then(|frame| frame.into_data().ok());
    Ok(String::from_utf8_lossy(&first.unwrap_or_default()).into_owned())
}

/// Returns a request about the stack, if the RPC can name one. What it removes is in use, or is created for it.
async fn request(admin: &Daemon, caller: &Daemon, rpc: &str, stack: &str) -> Option<Vec<u8>> {
    macro_rules! message {
        ($kind:ident { $($field:ident: $value:expr),* }) => {{
            let message = &mut v1::$kind::default();
            $(message.$field = $value.into();)*
            message.encode_to_vec()
        }};
    }
    let mut web = admin
        .service(&format!("{stack}_web"))
        .await
        .expect("the service");
    let [new, network, site, data] =
        ["new", "default", "site", "data"].map(|name| format!("{stack}_{name}"));
    let kind = v1::FileKind::Config as i32;
    let labels = web.spec.labels.clone();
    let spec = v1::ServiceSpec {
        labels: labels.clone(),
        ..(&ServiceSpec::new(&new, "app:1")).into()
    };
    let create = v1::CreateServiceRequest {
        spec: Some(spec),
        login: None,
    };
    Some(match rpc.split('/').nth(1)? {
        "CreateService" => create.encode_to_vec(),
        "PreviewServices" => {
            let request = Some(v1::service_request::Request::Create(create));
            message!(PreviewServicesRequest {
                requests: [v1::ServiceRequest { request }]
            })
        }
        "UpdateService" => {
            // An operator sends the spec as it has read it.
            web = caller.service(&web.id).await.unwrap_or(web);
            PreparedUpdate::request(&web, &web.spec).encode_to_vec()
        }
        "RollbackService" | "PauseRollout" | "ResumeRollout" | "PromoteService" => {
            message!(SteerRolloutRequest {
                id: web.id,
                version: web.version
            })
        }
        "RemoveService" => {
            drop(admin.control().create_service(create).await);
            message!(RemoveServiceRequest { id: new })
        }
        "GetService" | "WatchService" | "ListTasks" | "ServiceLogs" => {
            message!(GetServiceRequest { service: web.id })
        }
        "ListJobs" | "StartJob" | "StopJob" | "PauseJob" | "ResumeJob" | "CreateRun"
        | "KeepRun" => message!(JobRequest { service: web.id }),
        "BeginPush" | "FinishPush" => message!(PushRequest { name: new }),
        "GetUsage" => message!(UsageRequest {
            service_ids: [web.id]
        }),
        "CreateNetwork" => message!(CreateNetworkRequest {
            spec: v1::NetworkSpec {
                name: new,
                labels,
                ..Default::default()
            }
        }),
        "GetNetwork" | "RemoveNetwork" => message!(GetNetworkRequest { network: network }),
        "CreateFile" => message!(CreateFileRequest {
            spec: v1::FileSpec {
                kind,
                name: new,
                labels,
                ..Default::default()
            }
        }),
        "GetFile" | "RemoveFile" | "UpdateFile" => message!(UpdateFileRequest {
            kind: kind,
            file: site,
            labels: labels
        }),
        "Exec" => {
            let tasks = admin
                .tasks(v1::ListTasksRequest {
                    service_id: web.id,
                    ..Default::default()
                })
                .await;
            let task_id = tasks.expect("its tasks").remove(0).id;
            let begin = v1::exec_input::Begin {
                task_id,
                command: vec!["true".into()],
                detach: true,
                ..Default::default()
            };
            message!(ExecInput {
                message: v1::exec_input::Message::Begin(begin)
            })
        }
        "PlanStack" | "DeployStack" => {
            message!(DeployStackRequest {
                stack: stack,
                target: v1::deploy_stack_request::Target::Spec(Default::default())
            })
        }
        "FindProject" | "BackUpVolumes" | "ListStackBackups" => {
            message!(FindProjectRequest { stack: stack })
        }
        "WatchStack" | "CompareRevision" | "ForgetStack" | "ListGrants" => {
            message!(WatchStackRequest {
                stack: stack,
                revision: 1_u64
            })
        }
        "CreateVolume" => message!(CreateClusterVolumeRequest {
            name: new,
            labels: labels
        }),
        "DeleteVolume" | "BackUpVolume" | "VerifyVolume" | "ListBackups" => {
            message!(DeleteVolumeRequest { name: data })
        }
        _ => return None,
    })
}

/// Returns the roles that are not denied, and checks what they see.
async fn allowed(admin: &Daemon, callers: &[Daemon], rpc: &str, stack: &str) -> String {
    let mut roles = Vec::new();
    for (role, caller) in ROLES.into_iter().zip(callers) {
        let named = if rights::of_path(&format!("muster.v1.{rpc}")).is_some() {
            request(admin, caller, rpc, stack).await
        } else {
            None
        };
        let message = named.unwrap_or_else(|| match rpc {
            "Control/ListFiles" => v1::ListFilesRequest {
                kind: v1::FileKind::Config.into(),
            }
            .encode_to_vec(),
            "Events/Watch" => v1::WatchEventsRequest {
                since: Some(0),
                ..Default::default()
            }
            .encode_to_vec(),
            _ => Vec::new(),
        });
        // An election says nothing about the role.
        let mut result = call(caller, rpc, &message).await;
        let began = std::time::Instant::now();
        while result
            .as_ref()
            .is_err_and(|status| status.code() == Code::Unavailable)
            && began.elapsed() < muster_lab::wait::DEADLINE / 3
        {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            result = call(caller, rpc, &message).await;
        }
        match result {
            Err(status)
                if matches!(
                    status.code(),
                    Code::PermissionDenied | Code::Unauthenticated | Code::Unimplemented
                ) =>
            {
                continue;
            }
            Err(_) => {}
            Ok(seen) => {
                assert!(
                    role == "admin"
                        || !["_other", "other.example"]
                            .iter()
                            .any(|name| seen.contains(name)),
                    "{role} {rpc}: {seen}"
                );
                assert!(
                    ROLES[2..].contains(&role) || !seen.contains("hunter2"),
                    "{role} {rpc}: {seen}"
                );
            }
        }
        roles.push(role);
    }
    assert!(ROLES.ends_with(&roles), "{rpc}: {roles:?}");
    (*roles.first().unwrap_or(&"nobody")).to_owned()
}

#[muster_lab::test(full)]
fn every_rpc_needs_its_role_and_its_stack_on_every_manager() {
    require!(hosts::present());
    let laptop = two_stacks();
    let tokens = ROLES.map(|role| {
        laptop.add_token(
            role,
            &format!(
                "--role {role} {}",
                if role == "admin" { "" } else { "--stack shop" }
            ),
        )
    });
    let leader = laptop.cluster.leader();
    for host in [leader, laptop.cluster.after(leader)] {
        let table = block_on(async {
            let admin = connect(&laptop.cluster[0].host(), "").await;
            let address = format!("https://{}:7443", laptop.hosts.address(host));
            let callers =
                futures_util::future::join_all(tokens.iter().map(|token| connect(&address, token)))
                    .await;
            let mut table = format!(
                "{:36}{:12}{}\n",
                "least role for", "own stack", "other stack"
            );
            for rpc in muster_manager::api::authorization::rpcs() {
                let rpc = rpc.trim_start_matches("muster.v1.");
                let own = allowed(&admin, &callers, rpc, "shop").await;
                let has_stack =
                    own != "nobody" && request(&admin, &admin, rpc, "shop").await.is_some();
                let other = if has_stack {
                    allowed(&admin, &callers, rpc, "shop_other").await
                } else {
                    "-".to_owned()
                };
                writeln!(table, "{rpc:36}{own:12}{other}").expect("memory");
            }
            table
        });
        expect_test::expect_file!["roles.txt"].assert_eq(&table);
    }

    // An operator's update keeps the values that it cannot read.
    laptop.ok(
        "export MUSTER_CONTEXT=operator; muster service scale shop_web=0; muster service update \
         -d --force shop_web; muster service rollback -d shop_web",
    );
    laptop.ok("admin service inspect shop_web | grep PASSWORD=hunter2");
    for flags in [
        "--image app:1",
        "--env-add PASSWORD=x",
        "--label-add a=b",
        "--force --args x",
    ] {
        laptop.fails(
            &format!("muster --context operator service update {flags} shop_web"),
            "needs the role deployer",
        );
    }
    laptop.fails(
        "muster --context operator volume backup --command id shop_data",
        "needs the role admin",
    );
    laptop.fails(
        "muster --context operator stack rollback shop_other",
        "only to the stack shop",
    );
    laptop.fails("muster --context viewer stack logs shop_other", "shop");
    laptop.ok(
        "for verb in ps services history; do muster --context viewer stack $verb shop; done; \
         muster --context viewer version",
    );
}

/// The keys of a service, those of its file, and the grant that they need.
const GUARDED: &[(&str, &str, &str)] = &[
    ("volumes: ['/:/host']", "", "--bind /"),
    (
        "volumes: ['/srv/shop/link:/x']",
        "",
        "--bind /srv/shop/link",
    ),
    ("volumes: ['/srv/static:/x']", "", "--bind /srv/static"),
    (
        "volumes: ['/var/run/docker.sock:/s:ro']",
        "",
        "--bind /var/run/docker.sock:ro",
    ),
    (
        "volumes: ['v:/x']",
        "volumes: {v: {driver_opts: {type: none, o: bind, device: /}}}",
        "--setting volume-driver",
    ),
    (
        "volumes: ['v:/x']",
        "volumes: {v: {driver: nfs}}",
        "--setting volume-driver",
    ),
    (
        "volumes: ['other_data:/x']",
        "volumes: {other_data: {}}",
        "--volume shop_other_data",
    ),
    (
        "volumes: ['other_later:/x']",
        "volumes: {other_later: {}}",
        "--volume shop_other_later",
    ),
    (
        "volumes: ['v:/x']",
        "volumes: {v: {name: 'shop_o{{.Task.Slot}}'}}",
        "--volume 'shop_o{{.Task.Slot}}'",
    ),
    (
        "volumes: ['v:/x']",
        "volumes: {v: {x-muster: {backup: {store: offsite}}}}",
        "--backup-store offsite",
    ),
    ("tmpfs: ['/x:dev']", "", "--setting device-files"),
    ("cap_add: [CAP_SYS_ADMIN]", "", "--cap-add SYS_ADMIN"),
    ("devices: [/dev/sda]", "", "--device /dev/sda"),
    ("gpus: all", "", "--setting generic-resources"),
    ("privileged: true", "", "--setting privileged"),
    (
        "security_opt: ['seccomp:unconfined']",
        "",
        "--setting security-opt",
    ),
    ("pid: host", "", "--setting pid"),
    ("ipc: host", "", "--setting ipc"),
    ("network_mode: host", "", "--setting host-network"),
    ("logging: {driver: syslog}", "", "--setting log-driver"),
    ("oom_score_adj: -500", "", "--setting priority"),
    ("ulimits: {rtprio: 99}", "", "--setting priority"),
    ("sysctls: {kernel.domainname: x}", "", "--setting sysctls"),
    (
        "security_opt: ['no-new-privileges=false']",
        "",
        "--setting new-privileges",
    ),
    ("dns: [127.0.0.53]", "", "--setting host-dns"),
    ("ports: ['22:22']", "", "--port 22"),
    ("ports: ['80']", "", "--port 30000-32767"),
    (
        "x-muster: {routes: ['bank.test:80']}",
        "",
        "--route bank.test",
    ),
    (
        "x-muster: {routes: ['other.example.test/login:80']}",
        "",
        "--route other.example.test",
    ),
    (
        "x-muster: {routes: ['a.example.test:80,basic-auth=s']}",
        "secrets: {s: {name: shop_other_key, external: true}}",
        "--secret shop_other_key",
    ),
    (
        "x-muster: {routes: ['*.example.test:80']}",
        "",
        "--route other.example.test",
    ),
    (
        "networks: {proxy: {aliases: [shop_OTHER_web]}}",
        "networks: {proxy: {external: true}}",
        "--setting aliases",
    ),
    (
        "networks: [proxy], hostname: probe",
        "networks: {proxy: {external: true}}",
        "--setting aliases",
    ),
    (
        "deploy: {labels: [traefik.enable=true]}",
        "",
        "--setting traefik-labels",
    ),
    (
        "secrets: [s]",
        "secrets: {s: {name: shop_other_key, external: true}}",
        "--secret shop_other_key",
    ),
    (
        "configs: [c]",
        "configs: {c: {name: shop_other_site, external: true}}",
        "--config shop_other_site",
    ),
    (
        "configs: [c]",
        "configs: {c: {name: blog_site, content: x}}",
        "--config blog_site",
    ),
    (
        "networks: [other_default]",
        "networks: {other_default: {}}",
        "--network shop_other_default",
    ),
    (
        "networks: [n]",
        "networks: {n: {ipam: {config: [{subnet: 198.51.100.0/24}]}}}",
        "--setting subnets",
    ),
    (
        "networks: {proxy: {aliases: [api.bank.test]}}",
        "networks: {proxy: {external: true}}",
        "--setting aliases",
    ),
];

#[muster_lab::test(gate)]
fn a_deployer_reaches_neither_the_host_nor_another_stack_without_a_grant() {
    require!(hosts::present());
    let laptop = two_stacks();
    laptop.add_token("ci", "--role deployer --stack shop");
    laptop.ok(
        "muster context use ci; admin network create proxy; admin cluster update \
         --default-no-new-privileges true
        admin stack allow shop --route '*.example.test' --network proxy --bind /srv/shop --bind \
         /srv/static:ro
        STACK=shop muster stack deploy -c compose.yml shop",
    );
    for (keys, rest, grant) in GUARDED {
        laptop.write(
            "probe.yml",
            &format!("services: {{probe: {{image: 'app:1', {keys}}}}}\n{rest}"),
        );
        laptop.fails(
            "muster stack deploy -c probe.yml shop",
            &format!("`muster stack allow shop {grant}`"),
        );
        laptop.ok(&format!("admin stack allow shop {grant}"));
        let [own, of_admin] = ["muster", "admin"].map(|user| {
            laptop
                .run(&format!("{user} stack deploy --dry-run -c probe.yml shop"))
                .err()
        });
        let expected = of_admin.map(|said| said.replace("shop_other_web", "(hidden)"));
        assert_eq!(own, expected, "{grant}");
        laptop.ok(&format!("admin stack allow shop --revoke {grant}"));
    }
    // An admin's service with a bind mount is closed by every way.
    laptop.ok(
        "echo x | muster config create shop_script -; muster volume create shop_spool
        admin service create -q --name shop_agent --label com.docker.stack.namespace=shop --config shop_script \
          --mount type=bind,src=/,dst=/host --mount src=shop_spool,dst=/spool app:1",
    );
    laptop.ok(
        "admin backup-store add here $HOME/store
        echo http://$HOST0:9 | muster secret create shop_hook -; admin notify add ops --url-secret shop_hook
        muster service create -d --name shop_own --mount 'src={{.Service.Name}}-data,dst=/x' app:1",
    );
    for (command, reason) in [
        ("exec shop_agent id", "--bind /"),
        ("service run shop_agent id", "--bind /"),
        (
            "service create --name shop_shop_other_web --network proxy app:1",
            "--setting aliases",
        ),
        ("volume backup shop_data", "--backup-store here"),
        (
            "secret update shop_hook compose.yml",
            "needs the role admin",
        ),
        (
            "service create --name shop_x --secret shop_hook app:1",
            "--secret shop_hook",
        ),
        // The old version, which a failure brings back, would read what the new one writes to the volume.
        (
            "service update --image app:2 --mount-rm /host shop_agent",
            "let an admin make this one change",
        ),
        ("config update shop_script compose.yml", "--bind /"),
        (
            "service create --name shop_x --mount src=shop_spool,dst=/x app:1",
            "--bind /",
        ),
        (
            "service create --name shop_x --mount 'src=shop_{{.Service.Labels.a}},dst=/x' app:1",
            "--volume",
        ),
        ("service create --name shop_other_x app:1", "may not create"),
        (
            "service update --label-add com.docker.stack.namespace=shop_other shop_web",
            "may not move",
        ),
        (
            "service update --container-label-add com.docker.stack.namespace=shop_other shop_web",
            "may not move",
        ),
        (
            "service update --cap-add NET_ADMIN shop_web",
            "--cap-add NET_ADMIN",
        ),
        ("exec --privileged shop_web id", "needs the role admin"),
    ] {
        laptop.fails(&format!("muster {command}"), reason);
    }
    laptop.ok("admin service update -q --mount-rm /host shop_agent");
    laptop.fails("muster service rollback shop_agent", "--bind /");
    the_pin_of_another_stack_is_denied(&laptop);
    laptop.ok(
        "admin notify rm ops; muster stack rm shop 2>&1 | grep 'in context ci'; STACK=shop muster \
         stack deploy -c compose.yml shop",
    );
}

/// The name of a secret is its own, but the pin is another stack's.
fn the_pin_of_another_stack_is_denied(laptop: &Laptop) {
    let pinned = block_on(async {
        let admin = connect(&laptop.cluster[0].host(), "").await;
        let ci = connect(
            &format!("https://{}:7443", laptop.hosts.address(0)),
            &laptop.ok("cat ci"),
        )
        .await;
        let mut web = ci.service("shop_web").await.expect("a service");
        let other = admin.service("shop_other_web").await.expect("a service");
        web.spec.task.container.files[0].pin = other.spec.task.container.files[0].pin;
        ci.control()
            .update_service(PreparedUpdate::request(&web, &web.spec))
            .await
    });
    assert_eq!(pinned.expect_err("a denial").code(), Code::PermissionDenied);
}

#[muster_lab::test(gate)]
fn only_the_stack_of_a_volume_sets_its_backups() {
    require!(hosts::present());
    let laptop = two_stacks();
    let write = |file: &str, mode: &str, volume: &str| {
        let text = format!(
            "services: {{db: {{image: 'app:1', volumes: ['data:/data:{mode}']}}}}\nvolumes: \
             {{data: {{{volume}}}}}"
        );
        laptop.write(file, &text);
    };
    let backup = "x-muster: {backup: {store: here, keep: {last: 1}}}";
    write("owner.yml", "rw", backup);
    write("reader.yml", "ro", "name: bank_data");
    write("writer.yml", "rw", "name: bank_data");
    write("backups.yml", "ro", &format!("name: bank_data, {backup}"));
    laptop.add_token("ci", "--role deployer --stack etl");
    laptop.ok(
        "admin backup-store add here $HOME/store; admin stack deploy -c owner.yml bank
        admin stack allow etl --volume bank_data:ro --backup-store here
        muster context use ci; muster stack deploy -c reader.yml etl",
    );
    laptop.fails(
        "muster stack deploy -c writer.yml etl",
        "`muster stack allow etl --volume bank_data`",
    );
    laptop.fails(
        "muster stack deploy -c backups.yml etl",
        "--setting foreign-backups",
    );
    laptop.fails(
        "admin stack deploy -c backups.yml etl",
        "belongs to stack bank, which alone sets its backups",
    );
}
