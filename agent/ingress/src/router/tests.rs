//! A proxy with real sockets before two tasks of this node.

use std::{
    convert::Infallible,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::{
    HeaderMap, Request, Response,
    body::{Frame, Incoming},
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_types::{
    assignment::{Backend, IngressService},
    canary::Percent,
    endpoint::Protocol,
    id::{NodeId, ServiceId, TaskId},
    parse,
    route::table::{Middleware, RouteTable, RoutedService, SecretString, TrafficSplit},
    time::Timestamp,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_util::sync::CancellationToken;

use crate::{
    DialNode, IdleGrace, Proxy, SocketName, Stream,
    view::{LocalBackend, ProxyOrder, View},
};

const NODE: NodeId = NodeId::from_bits(1);
const SERVICE: ServiceId = ServiceId::from_bits(1);

#[derive(Debug)]
struct NoNodes;

impl DialNode for NoNodes {
    fn node(&self, _: NodeId, _: &str, _: IdleGrace) -> BoxFuture<'static, io::Result<Stream>> {
        panic!("all tasks are on this node")
    }
}

type TaskResponse = Response<http_body_util::Either<Incoming, Full<Bytes>>>;

async fn respond(
    task: u8,
    mut request: Request<Incoming>,
    drops: &AtomicUsize,
) -> io::Result<TaskResponse> {
    use http_body_util::Either::{Left, Right};
    let mut response = Response::builder();
    match request.uri().path() {
        "/echo" => return Ok(Response::new(Left(request.into_body()))),
        "/drop" if drops.fetch_add(1, SeqCst).is_multiple_of(2) => {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        "/upgrade" => {
            response = response
                .status(101)
                .header("upgrade", &request.headers()["upgrade"])
                .header("connection", "upgrade");
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async {
                let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                tokio::io::copy(&mut from, &mut to).await
            });
        }
        _ => {}
    }
    Ok(response
        .body(Right(
            format!("task {task} {} {:?}", request.uri(), request.headers()).into(),
        ))
        .unwrap())
}

struct TestRouter {
    proxy: Proxy,
    address: SocketAddr,
    orders: watch::Sender<ProxyOrder>,
    drops: Arc<AtomicUsize>,
}

impl TestRouter {
    /// The routes have neither a port nor TLS.
    async fn start(routes: &[&str]) -> Self {
        let ([a, b], drops) = (rand::random::<[u8; 2]>(), Arc::<AtomicUsize>::default());
        let (mut view, mut backends, mut port) = (View::default(), Vec::new(), 0);
        for task in [1, 2] {
            let (address, task_id, drops) = (
                Ipv4Addr::new(127, a | 1, b, 200 + task).into(),
                TaskId::from_bits(task.into()),
                drops.clone(),
            );
            let listener = TcpListener::bind((address, port)).await.unwrap();
            port = listener.local_addr().unwrap().port();
            view.offers.insert(
                task_id,
                LocalBackend {
                    service_id: SERVICE,
                    address,
                },
            );
            backends.push(Backend {
                task_id,
                node_id: NODE,
                address,
                node_address: String::new(),
            });
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(serve_task(task, stream, drops.clone()));
                }
            });
        }
        let listener = TcpListener::bind("127.0.0.1:0")
            .await
            .unwrap()
            .into_std()
            .unwrap();
        let (address, table) = (
            listener.local_addr().unwrap(),
            Arc::make_mut(&mut view.routes),
        );
        let rules = routes
            .iter()
            .map(|route| (&parse::route(&format!("{route},port={port},tls=off")).unwrap()).into())
            .collect();
        table.settings.http_port = address.port();
        table.services.insert(
            SERVICE,
            RoutedService {
                rules,
                ..RoutedService::default()
            }
            .into(),
        );
        view.services = vec![IngressService {
            service_id: SERVICE,
            ports: Vec::new(),
            backends,
            is_primary: false,
        }]
        .into();
        let sockets = Arc::new(
            [(
                SocketName::Published(Protocol::Tcp, address),
                Arc::new(listener.into()),
            )]
            .into(),
        );
        let ((orders, received), proxy) = (
            watch::channel(ProxyOrder {
                view: view.into(),
                sockets,
            }),
            Proxy::new(NODE, Arc::new(NoNodes), false),
        );
        let running = proxy.clone();
        tokio::spawn(async move { running.run(received, drop, &CancellationToken::new()).await });
        Self {
            proxy,
            address,
            orders,
            drops,
        }
    }

    async fn edit(&self, change: impl FnOnce(&mut RouteTable)) {
        let mut applied = self.proxy.shared.changed.subscribe();
        self.orders
            .send_modify(|order| change(Arc::make_mut(&mut Arc::make_mut(&mut order.view).routes)));
        applied.changed().await.unwrap();
    }

    async fn open(&self, bytes: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream
            .write_all(bytes.replace('\n', "\r\n").as_bytes())
            .await
            .unwrap();
        stream
    }

    /// Returns the response, which must have `expected`.
    async fn expect(&self, target: &str, headers: &str, expected: &str) -> String {
        let mut response = String::new();
        self.open(&format!(
            "{target} HTTP/1.1\nHost: A.test:80\nConnection: close\n{headers}\n"
        ))
        .await
        .read_to_string(&mut response)
        .await
        .unwrap();
        assert!(
            response.contains(expected),
            "{target} {headers:.80}: {response}"
        );
        response
    }
}

async fn serve_task(task: u8, stream: TcpStream, drops: Arc<AtomicUsize>) {
    let mut first = [0; 3];
    drop(stream.peek(&mut first).await);
    let service = service_fn(move |request| {
        let drops = drops.clone();
        async move { respond(task, request, &drops).await }
    });
    drop(if &first == b"PRI" {
        http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(stream), service)
            .await
    } else {
        http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades()
            .await
    });
}

fn service(table: &mut RouteTable) -> &mut RoutedService {
    Arc::make_mut(table.services.get_mut(&SERVICE).unwrap())
}

async fn read_until(stream: &mut TcpStream, end: &str) {
    let mut read = String::new();
    while !read.ends_with(end) {
        read.push(
            stream
                .read_u8()
                .await
                .unwrap_or_else(|error| panic!("{error} after {read:?}"))
                .into(),
        );
    }
}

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
    router
        .expect("GET /", &format!("A: {}\n", "a".repeat(200_000)), " 431 ")
        .await;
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
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 13.into())]);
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
