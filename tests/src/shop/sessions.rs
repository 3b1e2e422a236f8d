//! Long connections to the shop: a WebSocket through its route, and a `psql` session at a published port.

use std::{
    io::{BufRead, BufReader, Read, Write},
    process::{Child, ChildStdout, Command, Stdio},
};

use super::Shop;
use crate::routes::{self, TlsStream};

#[derive(Debug)]
pub struct Sessions {
    websocket: BufReader<TlsStream>,
    psql: Child,
    rows: BufReader<ChildStdout>,
    /// The id of the session's process in PostgreSQL. A new connection would have another one.
    backend: String,
}

impl Sessions {
    #[must_use]
    pub fn open(shop: &Shop, host: usize, password: &str) -> Self {
        let host = shop.site.hosts.address(host);
        let mut stream = routes::connect(&routes::trusting(&shop.root), "shop.test", (host, 443))
            .expect("the port is open");
        let request = "GET /ws HTTP/1.1\r\nHost: shop.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("a request");
        let mut websocket = BufReader::new(stream);
        let mut head = String::new();
        while websocket.read_line(&mut head).expect("a response") > 2 {}
        assert!(head.starts_with("HTTP/1.1 101"), "{head}");

        let mut psql = Command::new("psql")
            .args(["-XAt", "-U", "shop", "-h", &host.to_string()])
            .env("PGPASSWORD", password)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("psql is installed");
        let rows = BufReader::new(psql.stdout.take().expect("a pipe"));
        let mut sessions = Self {
            websocket,
            psql,
            rows,
            backend: String::new(),
        };
        sessions.backend = sessions.query_backend();
        sessions
    }

    /// Asserts that both connections are still the first ones, and work.
    pub fn check(&mut self) {
        // One frame with the message "hi" and a mask of zeros.
        let frame = b"\x81\x82\0\0\0\0hi";
        self.websocket
            .get_mut()
            .write_all(frame)
            .expect("an open WebSocket");
        let mut head = [0; 2];
        self.websocket.read_exact(&mut head).expect("a frame");
        let mut text = vec![0; head[1].into()];
        self.websocket.read_exact(&mut text).expect("its text");
        assert!(text.ends_with(b" hi"), "{text:?}");
        assert_eq!(self.query_backend(), self.backend);
    }

    fn query_backend(&mut self) -> String {
        let input = self.psql.stdin.as_mut().expect("a pipe");
        input
            .write_all(b"select pg_backend_pid();\n")
            .expect("psql runs");
        let mut row = String::new();
        self.rows.read_line(&mut row).expect("a row");
        assert!(row.trim().parse::<u32>().is_ok(), "{row:?}");
        row
    }
}

impl Drop for Sessions {
    fn drop(&mut self) {
        drop(self.psql.kill());
        drop(self.psql.wait());
    }
}
