//! Long connections to the shop's published ports: a WebSocket and a `psql` session.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpStream},
    process::{Child, ChildStdout, Command, Stdio},
};

use super::REQUEST_MAX;

#[derive(Debug)]
pub struct Sessions {
    websocket: BufReader<TcpStream>,
    psql: Child,
    rows: BufReader<ChildStdout>,
    /// The id of the session's process in PostgreSQL. A new connection would have another one.
    backend: String,
}

impl Sessions {
    #[must_use]
    pub fn open(host: Ipv4Addr, password: &str) -> Self {
        let mut stream = TcpStream::connect((host, 80)).expect("the port is open");
        stream.set_read_timeout(Some(REQUEST_MAX)).expect("a limit");
        let request = "GET /ws HTTP/1.1\r\nHost: shop.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("a request");
        let (mut websocket, mut head) = (BufReader::new(stream), String::new());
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
