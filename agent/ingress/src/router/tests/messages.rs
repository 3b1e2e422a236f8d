//! Messages that a strict HTTP library would not send or accept.

use super::*;

impl TestRouter {
    /// Lets the test itself be the only task behind the last route.
    pub(super) async fn raw_task(&self) -> TcpListener {
        let address = self.orders.borrow().view.offers[&TaskId::from_bits(1)].address;
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        self.edit(|table| service(table).rules.last_mut().unwrap().port = port)
            .await;
        listener
    }
}

/// Returns the next connection after the head of its request.
pub(super) async fn next_request(task: &TcpListener) -> TcpStream {
    let mut stream = task.accept().await.unwrap().0;
    read_until(&mut stream, "\r\n\r\n").await;
    stream
}

#[tokio::test]
async fn responses_that_browsers_accept_are_normalized() {
    let router = TestRouter::start(&["a.test"]).await;
    let task = router.raw_task().await;
    for (fields, expected) in [
        ("A: b;\r\n  c\r\n", "\na: b; c\r"),
        ("A : b\r\n", "\na: b\r"),
        ("no field\r\nA: b\r\n", "\na: b\r"),
        (&"Set-Cookie: a=b\r\n".repeat(200), " 200 "),
    ] {
        let response = format!("HTTP/1.0 200 OK\r\n{fields}\r\n");
        let serve = async {
            next_request(&task)
                .await
                .write_all(response.as_bytes())
                .await
                .unwrap()
        };
        tokio::join!(router.expect("GET /", "", expected), serve);
    }
}

#[tokio::test]
async fn a_path_passes_unless_it_could_reach_another_route() {
    let one = TestRouter::start(&["a.test"]).await;
    let two = TestRouter::start(&["a.test", "a.test/admin"]).await;
    for (path, with_two) in [
        ("/signin;to=%2Fadmin", " 200 "),
        ("/a/%2e%2e/admin", " 400 "),
        ("/;%2Fadmin", " 400 "),
    ] {
        one.expect(&format!("GET {path}"), "", path).await;
        two.expect(&format!("GET {path}"), "", with_two).await;
    }
    let wild = TestRouter::start(&["any.test", "*.test/admin"]).await;
    wild.edit(|table| service(table).rules[0].host.clear())
        .await;
    wild.expect("GET /%61dmin", "", " 400 ").await;
}

#[tokio::test]
async fn each_target_of_a_connection_is_encoded_and_no_body() {
    let router = TestRouter::start(&["a.test"]).await;
    let mut stream = router.open("").await;
    let query = (
        &b"GET /?q=\"\xe9< HTTP/1.1\r\nHost: a.test\r\n\r\n"[..],
        "/?q=%22%E9%3C ",
    );
    for (sent, expected) in [
        query,
        (
            b"POST /echo HTTP/1.1\r\nHost: a.test\r\nContent-Length: 7\r\n\r\n!",
            "!",
        ),
        (b"GET /<", "GET /<"),
        query,
        (
            b"GET /upgrade HTTP/1.1\r\nHost: a.test\r\nConnection: upgrade\r\nUpgrade: a\r\n\r\n",
            " 101 ",
        ),
        (b"GET /<", "GET /<"),
    ] {
        stream.write_all(sent).await.unwrap();
        read_until(&mut stream, expected).await;
    }
}

#[tokio::test]
async fn a_connection_with_a_login_serves_only_its_client() {
    let router = TestRouter::start(&["a.test"]).await;
    let task = router.raw_task().await;
    let mut first = router
        .open("GET / HTTP/1.1\nHost: a.test\nAuthorization: Negotiate a\n\n")
        .await;
    let mut own = next_request(&task).await;
    own.write_all(b"HTTP/1.1 204 \r\n\r\n").await.unwrap();
    read_until(&mut first, " 204 ").await;
    let _second = router.open("GET / HTTP/1.1\nHost: a.test\n\n").await;
    tokio::select! {
        _ = next_request(&task) => {}
        Ok(_) = own.read_u8() => panic!("the connection is shared"),
    }
}

#[tokio::test]
async fn the_task_decides_on_an_upload() {
    let router = TestRouter::start(&["a.test"]).await;
    let task = router.raw_task().await;
    let head = "POST / HTTP/1.1\nHost: a.test\nContent-Length: 9000000\n";
    for status in [100, 413] {
        let mut client = router
            .open(&format!("{head}Expect: 100-continue\n\n"))
            .await;
        let mut stream = task.accept().await.unwrap().0;
        read_until(&mut stream, "expect: 100-continue").await;
        stream
            .write_all(format!("HTTP/1.1 {status} \r\nContent-Length: 0\r\n\r\n").as_bytes())
            .await
            .unwrap();
        read_until(&mut client, &format!(" {status} ")).await;
        read_until(&mut stream, "\r\n\r\n").await;
        client.write_all(b"a").await.unwrap();
        assert_eq!(stream.read_u8().await.is_ok(), status == 100);
    }
    for _ in 0..20 {
        let (mut from, mut to) = router.open(&format!("{head}\n")).await.into_split();
        let upload =
            tokio::spawn(async move { to.write_all(&vec![0; 9_000_000]).await.map(|()| to) });
        let response = b"HTTP/1.1 413 \r\nContent-Length: 0\r\n\r\n";
        next_request(&task).await.write_all(response).await.unwrap();
        let mut line = [0; 12];
        from.read_exact(&mut line).await.unwrap();
        assert_eq!(&line, b"HTTP/1.1 413");
        upload.abort();
    }
}
