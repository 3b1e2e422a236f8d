//! Requests to a scripted server that has the habits of other providers than MinIO.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener},
    sync::mpsc,
};

use super::*;

/// Serves one request for each response. Returns the heads of the requests, in lower case.
fn server(responses: Vec<(&'static str, &'static str)>) -> (SocketAddr, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (heads, received) = mpsc::channel();
    thread::spawn(move || {
        for (status, body) in responses {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).unwrap() > "\r\n".len() {}
            let head = head.to_lowercase();
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "));
            let mut content = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            stream.read_exact(&mut content).unwrap();
            drop(heads.send(head));
            let length = body.len();
            let response = format!(
                "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
            );
            stream.get_mut().write_all(response.as_bytes()).unwrap();
        }
    });
    (address, received)
}

fn bucket(address: SocketAddr, retry_timeout: Duration) -> Bucket {
    let endpoint = format!("http://s3.test:{}", address.port());
    let keys = b"AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b";
    let client = builder(false).no_proxy();
    let client = client
        .resolve("s3.test", address)
        .resolve("pail.s3.test", address);
    Bucket {
        client: client.build().unwrap(),
        sleep: |delay| SLEPT.set(SLEPT.get() + delay),
        ..Bucket::new(&endpoint, "pail", "prod/", keys, retry_timeout).unwrap()
    }
}

thread_local!(static SLEPT: std::cell::Cell<Duration> = const { std::cell::Cell::new(Duration::ZERO) });

const BUSY: (&str, &str) = (
    "503 Busy",
    "<Error><Code>SlowDown</Code><Message>Reduce your rate</Message></Error>",
);
const OK: (&str, &str) = ("200 OK", "content");

#[test]
fn an_operation_outlasts_ten_minutes_of_503_from_its_first_request_on() {
    let (address, _) = server([vec![BUSY; 25], vec![OK]].concat());
    let read = bucket(address, crate::store::OPERATION_RETRY_TIMEOUT).read("config", None);
    assert_eq!(read.unwrap().unwrap(), "content");
    assert!(SLEPT.get() > Duration::from_mins(10));
}

#[test]
fn the_servers_delay_is_kept_until_the_timeout_is_over() {
    let (address, requests) = server(vec![("429 Busy\r\nRetry-After: 40", BUSY.1); 3]);
    let failed = bucket(address, Duration::from_secs(100)).read("config", None);
    assert!(
        format!("{failed:?}").contains("429 SlowDown: Reduce your rate"),
        "{failed:?}"
    );
    assert_eq!(
        (requests.try_iter().count(), SLEPT.get()),
        (3, Duration::from_secs(80))
    );
}

#[test]
fn an_upload_has_the_checksum_that_object_lock_demands() {
    let (address, requests) = server(vec![OK]);
    bucket(address, Duration::ZERO)
        .write("file", b"abc".to_vec().into())
        .unwrap();
    let head = requests.recv().unwrap();
    assert!(
        head.contains(&"Content-MD5: kAFQmDzST7DWlj99KOF/cg==".to_lowercase()),
        "{head}"
    );
}

#[test]
fn the_bucket_moves_into_the_host_name_if_the_server_demands_it() {
    let demand = "<Error><Code>SecondLevelDomainForbidden</Code></Error>";
    let (address, requests) = server(vec![("403 Forbidden", demand), OK, OK]);
    let bucket = bucket(address, Duration::ZERO);
    bucket.read("config", None).unwrap();
    bucket.remove("file").unwrap();
    for (start, host) in [
        ("get /pail/prod/config?", "s3.test"),
        ("get /prod/config?", "pail.s3.test"),
        ("delete /prod/file?", "pail.s3.test"),
    ] {
        let head = requests.recv().unwrap();
        assert!(
            head.starts_with(start) && head.contains(&format!("host: {host}:")),
            "{head}"
        );
    }
}

#[test]
fn a_list_is_read_in_any_namespace() {
    let google = "<?xml version='1.0' encoding='UTF-8'?><ListBucketResult \
                  xmlns='http://doc.s3.amazonaws.com/2006-03-01'><Name>pail</Name>\
                  <IsTruncated>true</IsTruncated><NextContinuationToken>next</NextContinuationToken>\
                  <Contents><Key>prod/keys/a</Key><Generation>1</Generation><Size>3</Size>\
                  </Contents></ListBucketResult>";
    let none = "<ListBucketResult><Contents><Key>prod/keys/b</Key><Size>4</Size></Contents></ListBucketResult>";
    let (address, requests) = server(vec![
        ("200 OK", google),
        ("200 OK", none),
        ("200 OK", "<html></html>"),
    ]);
    let bucket = bucket(address, Duration::ZERO);
    assert_eq!(
        bucket.list("keys").unwrap(),
        [("a".to_owned(), 3), ("b".to_owned(), 4)]
    );
    assert!(
        requests
            .iter()
            .nth(1)
            .unwrap()
            .contains("continuation-token=next")
    );
    assert!(bucket.list("keys").is_err());
}
