//! Compression, headers, paths, limits and forward authentication.

use std::io::Write;

use super::{messages::next_request, *};

#[tokio::test]
async fn headers_redirects_and_rewrites_apply() {
    let router = TestRouter::start(&[
        "a.test,hsts,request-header=A=b,request-header=C-D=,response-header=\"D=e, f\",redirect-path=/=/app?a#b,\
         redirect-path=/old/*=/*,rewrite=/v1/*=/api/*,rewrite=/v1/me=/users/me",
    ])
    .await;
    for (target, expected) in [
        ("/a", "strict-transport-security: max-age=31536000\r"),
        ("/a", "\nd: e, f\r"),
        ("/a", r#""a": "b""#),
        ("/?c", "location: /app?a&c#b\r"),
        ("/old//b.test/c", "location: /b.test/c\r"),
        ("/old/\\b.test", "location: /b.test\r"),
        ("/v1/a?b", " /api/a?b {"),
        ("/v1/me", " /users/me {"),
        ("/v1/../a", " 400 "),
    ] {
        let response = router
            .expect(
                &format!("GET {target}"),
                "A: sent\nC-D: sent\nC_D: sent\n",
                expected,
            )
            .await;
        assert!(!response.contains("sent"));
    }
}

#[tokio::test]
async fn text_is_compressed_and_nothing_waits_for_the_end() {
    let router = TestRouter::start(&["a.test,compress"]).await;
    let task = router.raw_task().await;
    for (accepted, fields, is_compressed) in [
        ("br, gzip", "text/html; charset=utf-8", true),
        ("gzip;q=0", "text/html", false),
        ("gzip", "text/event-stream", false),
        ("gzip", "application/grpc+json", false),
        ("gzip", "image/png", false),
        (
            "gzip",
            "text/html\r\nCache-Control: private, no-transform",
            false,
        ),
        ("gzip", "text/html\r\nContent-Length: 9", false),
    ] {
        let mut client = router
            .open(&format!(
                "GET / HTTP/1.0\nHost: a.test\nAccept-Encoding: {accepted}\n\n"
            ))
            .await;
        let mut stream = next_request(&task).await;
        let response =
            format!("HTTP/1.0 200 OK\r\nETag: \"a\"\r\nContent-Type: {fields}\r\n\r\nfirst");
        stream.write_all(response.as_bytes()).await.unwrap();
        if !is_compressed {
            read_until(&mut client, "\r\n\r\nfirst").await;
            continue;
        }
        read_until(&mut client, "etag: W/\"a\"").await;
        read_until(&mut client, "\r\n\r\n").await;
        let mut decoder = flate2::write::GzDecoder::new(Vec::new());
        while decoder.get_ref() != b"first" {
            decoder
                .write_all(&[client.read_u8().await.unwrap()])
                .unwrap();
            decoder.flush().unwrap();
        }
    }
}

#[tokio::test]
async fn a_large_body_gets_413_and_a_slow_task_the_error_page() {
    let router = TestRouter::start(&["a.test,max-body=4,timeout=1m,error-page=sorry"]).await;
    router
        .expect("POST /echo", "Content-Length: 4\n\nab", " 200 ")
        .await;
    let task = router.raw_task().await;
    router
        .edit(|table| {
            service(table).error_pages = [("sorry".to_owned(), "<p>Sorry".to_owned())].into()
        })
        .await;
    let mut upload = router
        .open("POST / HTTP/1.1\nHost: a.test\nContent-Length: 2\n\na")
        .await;
    let mut stream = next_request(&task).await;
    read_until(&mut stream, "a").await;
    let pass = async || {
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_mins(2)).await;
        tokio::time::resume();
    };
    // The client's time does not count.
    pass().await;
    upload.write_all(b"b").await.unwrap();
    read_until(&mut stream, "b").await;
    pass().await;
    read_until(&mut upload, " 504 ").await;
    read_until(&mut upload, "<p>Sorry").await;
    for fields in [
        "Content-Length: 5\n",
        "Transfer-Encoding: chunked\n\n3\nabc\n2\nde\n0\n",
    ] {
        router.expect("POST /", fields, " 413 ").await;
    }
}

#[tokio::test]
async fn only_a_success_of_the_authentication_service_lets_a_request_pass() {
    let router = TestRouter::start(&["a.test", "auth.test"]).await;
    let task = router.raw_task().await;
    let address = format!("auth:{}/verify?a", task.local_addr().unwrap().port());
    let auth = parse::forward_auth(&address, ["Remote-User", "Remote-Groups"].into_iter()).unwrap();
    router
        .edit(|table| {
            service(table).rules[0].middlewares = vec![Middleware::ForwardAuth(auth, Some(SERVICE))]
        })
        .await;
    let forged = "Remote-User: forged\nRemote_User: forged\nRemote-Groups: forged\nX-Forwarded-Uri: /forged\n";
    for (verdict, expected) in [
        (Some("200 OK\r\nRemote-User: a"), r#""remote-user": "a""#),
        (
            Some("202 Accepted\r\nSet-Cookie: part0=a\r\nSet-Cookie: part1=b"),
            "set-cookie: part0=a\r\nset-cookie: part1=b\r\n",
        ),
        (Some("302 Found\r\nLocation: /login"), "location: /login"),
        (Some("500 Oops"), " 500 "),
        (Some("nonsense"), " 503 "),
        (None, " 503 "),
    ] {
        let serve = async {
            let mut stream = task.accept().await.unwrap().0;
            for part in [
                "GET /verify?a ",
                "x-forwarded-method: PUT",
                "x-forwarded-uri: /b?c",
                "\r\n\r\n",
            ] {
                read_until(&mut stream, part).await;
            }
            match verdict {
                Some(verdict) => {
                    let response = format!("HTTP/1.0 {verdict}\r\nContent-Length: 0\r\n\r\n");
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
                None => tokio::time::pause(),
            }
            stream
        };
        let (response, _) = tokio::join!(router.expect("PUT /b?c", forged, expected), serve);
        assert!(!response.contains("forged"), "{response}");
    }
}
