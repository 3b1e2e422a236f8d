//! A proxy with real sockets before two tasks of this node.

mod messages;
mod options;
mod requests;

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
        let [a, b] = rand::random::<[u8; 2]>();
        let drops = Arc::<AtomicUsize>::default();
        let mut view = View::default();
        let mut backends = Vec::new();
        let mut port = 0;
        for task in [1, 2] {
            let address = Ipv4Addr::new(127, a | 1, b, 200 + task).into();
            let task_id = TaskId::from_bits(task.into());
            let drops = drops.clone();
            let listener = TcpListener::bind((address, port)).await.unwrap();
            port = listener.local_addr().unwrap().port();
            view.offers.insert(
                task_id,
                LocalBackend {
                    service_id: SERVICE,
                    address,
                    is_in_project_network: false,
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
        let address = listener.local_addr().unwrap();
        let table = Arc::make_mut(&mut view.routes);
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
        let (orders, received) = watch::channel(ProxyOrder {
            view: view.into(),
            sockets,
        });
        let proxy = Proxy::new(NODE, Arc::new(NoNodes), false);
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
