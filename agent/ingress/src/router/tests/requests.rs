//! Rules for requests, and the choice of their tasks.

use super::*;

#[tokio::test]
async fn ambiguous_requests_reach_no_task() {
    let router = TestRouter::start(&[
        "a.test",
        "a.test/admin,allow=10.0.0.0/8",
        "a.test/api,strip-path",
    ])
    .await;
    router
        .expect("GET /admin/a", "X-Forwarded-For: 10.0.0.1\n", " 403 ")
        .await;
    for path in [
        "/a/../admin",
        "/a/%2e%2E/admin",
        "/a/..%2fadmin",
        "//admin",
        "/%61dmin",
        "/admin%2fa",
        "/admin;a",
        "/a/..;/admin",
        "/%00",
        "/ADMIN",
        "/;%2Fa/admin",
    ] {
        router.expect(&format!("GET {path}"), "", " 400 ").await;
    }
    for headers in [
        "Content-Length: 5\nTransfer-Encoding: chunked\n\n0\n",
        "Transfer-Encoding: chunked\ncontent-length: 5\n\n0\n",
        "Content-Length: 1\nContent-Length: 2\n",
        "Transfer-Encoding: gzip, chunked\n\n0\n",
        "Host: b.test\n",
    ] {
        router.expect("POST /", headers, " 400 ").await;
    }
    for length in [64 << 10, 70_000, 200_000] {
        let field = format!("A: {}\n", "a".repeat(length));
        router.expect("GET /", &field, " 431 ").await;
    }
    router.expect("GET http://b.test/", "", " 404 ").await;
    router
        .expect("GET /api/a%2Fb?c=../d", "", " /a%2Fb?c=../d {")
        .await;
    router
        .expect(
            "POST /echo",
            "Transfer-Encoding: chunked\n\nf\ncontent-length:\n0\n",
            " 200 ",
        )
        .await;
}

#[tokio::test]
async fn a_parked_connection_serves_again_and_an_endless_head_is_rejected() {
    let router = TestRouter::start(&["a.test"]).await;
    let mut slow = router.open("GET / HTTP/1.1\nHost: a.test\n\n").await;
    read_until(&mut slow, "}").await;
    tokio::time::pause();
    while router.proxy.shared.router.released.load(SeqCst) == 0 {
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
    }
    tokio::time::resume();
    slow.write_all(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
        .await
        .unwrap();
    read_until(&mut slow, "}").await;
    slow.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
    router.expect("GET /", "", " 200 ").await;
    tokio::time::pause();
    read_until(&mut slow, " 408 ").await;
}

#[tokio::test]
async fn only_trusted_proxies_speak_for_a_client() {
    let router = TestRouter::start(&["a.test"]).await;
    let forged = "X-Forwarded-For: 6.6.6.6, 7.7.7.7\nX_Real_IP: 6.6.6.6\nForwarded: \
                  for=6.6.6.6\nConnection: x-real-ip\n";
    assert!(
        !router
            .expect("GET /", forged, r#""x-real-ip": "127.0.0.1""#)
            .await
            .contains("6.6.6.6")
    );
    router
        .edit(|table| {
            table.settings.trusted_proxies = vec![parse::address_range("127.0.0.1").unwrap()]
        })
        .await;
    router
        .expect("GET /", forged, r#""x-real-ip": "7.7.7.7""#)
        .await;
    router
        .edit(|table| table.settings.proxy_protocol = true)
        .await;
    router
        .expect(
            "PROXY TCP4 8.8.8.8 1.1.1.1 1 2\nGET /",
            forged,
            r#""x-forwarded-for": "8.8.8.8""#,
        )
        .await;
    let mut stream = router.open("").await;
    stream.write_all(
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x09\x09\x09\x09aaaabbccGET / HTTP/1.0\r\nHost: a.test\r\n\r\n"
    ).await.unwrap();
    read_until(&mut stream, "9.9.9.9").await;

    let mapped = "PROXY TCP4 8.8.8.8 1.1.1.1 1 80\nGET /";
    router
        .expect(mapped, "", r#""x-forwarded-port": "80""#)
        .await;
    router
        .edit(|table| {
            table.settings.https_port = 8443;
            service(table).rules[0].middlewares =
                vec![Middleware::RedirectToHttps { is_permanent: true }];
        })
        .await;
    router.expect(mapped, "", "location: https://a.test/").await;
}

#[tokio::test]
async fn an_old_task_serves_at_its_port_and_a_canary_has_time_to_start() {
    let router = TestRouter::start(&["a.test"]).await;
    router
        .edit(|table| {
            let service = service(table);
            let port = std::mem::replace(&mut service.rules[0].port, 1);
            service.rules[0].task_ports = [(TaskId::from_bits(1), port)].into();
            service.split = Some(TrafficSplit {
                rollout: Timestamp::EPOCH,
                weight: Percent::ALL,
                canaries: [TaskId::from_bits(2)].into(),
            });
        })
        .await;
    for errors in [0, 1] {
        router.expect("POST /", "", "task 1").await;
        assert_eq!(
            router.proxy.shared.router.report().splits[0]
                .canary
                .finished
                .errors,
            errors
        );
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_mins(1)).await;
        tokio::time::resume();
    }
}

#[tokio::test]
async fn only_an_idempotent_request_is_repeated() {
    let router = TestRouter::start(&["a.test"]).await;
    router.expect("GET /drop", "", " 200 ").await;
    router.expect("POST /drop", "", " 502 ").await;
    assert_eq!(router.drops.load(SeqCst), 3);
}

#[tokio::test]
async fn streams_flow_both_ways_and_outlast_a_change_of_the_routes() {
    let router = TestRouter::start(&["a.test"]).await;
    let mut upload = router
        .open("POST /echo HTTP/1.1\nHost: a.test\nTransfer-Encoding: chunked\n\n5\nfirst\n")
        .await;
    let mut socket = router
        .open(
            "GET /upgrade HTTP/1.1\nHost: a.test\nConnection: keep-alive, Upgrade\nUpgrade: \
             websocket\n\n",
        )
        .await;
    read_until(&mut upload, "first").await;
    read_until(&mut socket, "\r\n\r\n").await;
    router
        .edit(|table| service(table).rules[0].closed = Some(String::new()))
        .await;
    router.expect("GET /", "", " 503 ").await;
    for stream in [&mut upload, &mut socket] {
        stream.write_all(b"6\r\nsecond\r\n").await.unwrap();
        read_until(stream, "second").await;
    }
}

#[tokio::test]
async fn http2_keeps_trailers_and_joins_cookies() {
    let router = TestRouter::start(&["a.test", "grpc.test,protocol=h2c"]).await;
    let (mut sender, connection) = hyper::client::conn::http2::handshake(
        TokioExecutor::new(),
        TokioIo::new(router.open("").await),
    )
    .await
    .unwrap();
    tokio::spawn(connection);
    let mut send = async |url: &str, frames: Vec<Frame<Bytes>>| {
        let body = StreamBody::new(futures_util::stream::iter(
            frames.into_iter().map(Ok::<_, Infallible>),
        ));
        let request = Request::post(url)
            .header("cookie", "a=1")
            .header("cookie", "b=2")
            .body(body)
            .unwrap();
        sender
            .send_request(request)
            .await
            .unwrap()
            .collect()
            .await
            .unwrap()
    };
    let trailers: HeaderMap = [("grpc-status".parse().unwrap(), 13.into())]
        .into_iter()
        .collect();
    for _ in 0..2 {
        let echo = send(
            "http://grpc.test/echo",
            vec![
                Frame::data(vec![1; 3 << 20].into()),
                Frame::trailers(trailers.clone()),
            ],
        )
        .await;
        assert_eq!(echo.trailers(), Some(&trailers));
        assert_eq!(echo.to_bytes().len(), 3 << 20);
    }
    assert_eq!(
        router.proxy.shared.router.report().routes["grpc.test"].errors,
        2
    );
    let seen =
        String::from_utf8(send("http://a.test/", Vec::new()).await.to_bytes().into()).unwrap();
    assert!(
        seen.contains(r#""cookie": "a=1; b=2""#) && seen.contains(r#""host": "a.test""#),
        "{seen}"
    );
}

#[tokio::test]
async fn a_flood_of_reset_streams_loses_its_connection() {
    let router = TestRouter::start(&["a.test"]).await;
    let mut flood = router
        .open("PRI * HTTP/2.0\n\nSM\n\n\0\0\0\x04\0\0\0\0\0")
        .await;
    for id in (1..20_000_u32).step_by(2).map(u32::to_be_bytes) {
        // HEADERS with `GET http://a.test/`, and RST_STREAM.
        let frames = [
            &b"\0\0\x0b\x01\x05"[..],
            &id,
            b"\x82\x86\x84\x01\x06a.test\0\0\x04\x03\0",
            &id,
            b"\0\0\0\x08",
        ];
        drop(flood.write_all(&frames.concat()).await);
    }
    drop(flood.read_to_end(&mut Vec::new()).await);
    router.expect("GET /", "", " 200 ").await;
    assert!(router.proxy.shared.router.report().routes["a.test"].requests() < 1_000);
}

#[tokio::test]
async fn cookies_keep_a_client_on_its_task_and_its_version() {
    let router = TestRouter::start(&["a.test", "a.test/sticky,sticky"]).await;
    let split = |weight| {
        Some(TrafficSplit {
            rollout: Timestamp::EPOCH,
            weight: Percent(weight),
            canaries: [TaskId::from_bits(2)].into(),
        })
    };
    router.edit(|table| service(table).split = split(500)).await;
    router
        .expect("GET /", "", "set-cookie: muster_canary=")
        .await;
    let sticky = format!("muster_task_{SERVICE}={}", TaskId::from_bits(2));
    router
        .expect(
            "GET /sticky",
            "Cookie: muster_canary=0\n",
            &format!("set-cookie: {sticky};"),
        )
        .await;
    for _ in 0..3 {
        router
            .expect("GET /", "Cookie: a=b; muster_canary=499\n", "task 2")
            .await;
        router
            .expect("GET /", "Cookie: muster_canary=500\n", "task 1")
            .await;
        router
            .expect("GET /sticky", &format!("Cookie: {sticky}\n"), "task 2")
            .await;
    }
    router.edit(|table| service(table).split = split(0)).await;
    router
        .expect("GET /sticky", &format!("Cookie: {sticky}\n"), "task 1")
        .await;
}

#[tokio::test]
async fn a_remembered_password_counts_only_for_its_user_and_hash() {
    let router = TestRouter::start(&["a.test"]).await;
    let set_password = |password| {
        let users = [(
            "a".to_owned(),
            SecretString(bcrypt::hash(password, 4).unwrap()),
        )]
        .into();
        router.edit(|table| {
            service(table).rules[0].middlewares = vec![Middleware::BasicAuth {
                secret: None,
                users,
                removes_header: false,
            }]
        })
    };
    set_password("b").await;
    router.expect("GET /", "", "www-authenticate: Basic").await;
    // a:b, a:c and b:b.
    for (credentials, status) in [("YTpi", " 200 "), ("YTpj", " 401 "), ("Yjpi", " 401 ")] {
        router
            .expect(
                "GET /",
                &format!("Authorization: Basic {credentials}\n"),
                status,
            )
            .await;
    }
    set_password("c").await;
    router
        .expect("GET /", "Authorization: Basic YTpi\n", " 401 ")
        .await;
    router
        .expect("GET /", "Authorization: Basic YTpj\n", " 200 ")
        .await;
    while !router
        .expect("GET /", "Authorization: Basic YTpi\n", " 4")
        .await
        .contains(" 429 ")
    {}
    router
        .expect("GET /", "Authorization: Basic YTpj\n", " 429 ")
        .await;
}

#[tokio::test]
async fn a_waiting_request_follows_its_route_unless_that_has_changed() {
    const EMPTY: ServiceId = ServiceId::from_bits(2);
    let move_routes = |table: &mut RouteTable, from, to| {
        let routes = table.services.remove(&from).unwrap();
        table.services.insert(to, routes);
    };
    // The index is that of the rule which gets a middleware, and the path that of the second rule.
    for (changed, path, wanted) in [
        (1, "/other", " 200 "),
        (0, "/other", " 503 "),
        (1, "/admin", " 503 "),
    ] {
        let router = TestRouter::start(&["a.test", "a.test/other"]).await;
        router
            .edit(|table| move_routes(table, SERVICE, EMPTY))
            .await;
        let permits = &router.proxy.shared.waiting_permits;
        let all = permits.available_permits();
        let moved = async {
            while permits.available_permits() == all {
                tokio::task::yield_now().await;
            }
            let change = |table: &mut RouteTable| {
                move_routes(table, EMPTY, SERVICE);
                let rules = &mut service(table).rules;
                rules[changed].middlewares.push(Middleware::Compress);
                path.clone_into(&mut rules[1].path);
            };
            router.edit(change).await;
        };
        tokio::join!(
            router.expect("POST /admin/a", "Content-Length: 0\n", wanted),
            moved
        );
    }
}
