"""A ledger in PostgreSQL, MariaDB and SQLite, whose rows refer to uploads. tests/lab/src/ledger.rs has the protocol."""

import hashlib
import os
import signal
import sqlite3
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg
import pymysql

UPLOADS = Path("/uploads")
UPLOAD_BYTES = 20_000


def uptime():
    return Path("/proc/uptime").read_text().split()[0]


def query(connection, statement):
    cursor = connection.cursor()
    cursor.execute(statement)
    return [tuple(row) for row in cursor.fetchall()] if cursor.description else []


class Ledger:
    def __init__(self):
        self.postgres = psycopg.connect(
            host="postgres", user="postgres", password="ledger", dbname="ledger", autocommit=True, connect_timeout=2
        )
        self.mariadb = pymysql.connect(
            host="mariadb", user="ledger", password="ledger", database="ledger", autocommit=True, connect_timeout=2
        )
        self.sqlite = sqlite3.connect("/db/ledger.sqlite", isolation_level=None, check_same_thread=False)
        query(self.sqlite, "pragma journal_mode = wal")
        query(self.sqlite, "pragma wal_autocheckpoint = 50")
        query(self.postgres, "create extension if not exists amcheck")
        # Each row is written in this order.
        self.databases = {"PostgreSQL": self.postgres, "MariaDB": self.mariadb, "SQLite": self.sqlite}
        for database in self.databases.values():
            query(database, "create table if not exists entries (id bigint primary key, digest char(64) unique)")

    def add(self, row):
        content = os.urandom(UPLOAD_BYTES)
        with open(UPLOADS / str(row), "wb") as upload:
            upload.write(content)
            upload.flush()
            os.fsync(upload.fileno())
        directory = os.open(UPLOADS, os.O_RDONLY)
        os.fsync(directory)
        os.close(directory)
        for database in self.databases.values():
            query(database, f"insert into entries values ({row}, '{hashlib.sha256(content).hexdigest()}')")
        return f"{STARTED} {uptime()}"

    def check(self):
        damage = query(self.postgres, "select * from verify_heapam('entries')")
        assert not damage, f"PostgreSQL: {damage}"
        for index in ["entries_pkey", "entries_digest_key"]:
            query(self.postgres, f"select bt_index_parent_check('{index}', true)")
        result = query(self.mariadb, "check table entries extended")
        assert [row[3] for row in result] == ["OK"], f"MariaDB: {result}"
        result = query(self.sqlite, "pragma integrity_check")
        assert result == [("ok",)], f"SQLite: {result}"

        # If all volumes are from one moment, none has a row that an earlier one in the order of writes lacks.
        earlier = {(int(path.name), hashlib.sha256(path.read_bytes()).hexdigest()) for path in UPLOADS.iterdir()}
        for name, database in self.databases.items():
            rows = set(query(database, "select id, digest from entries"))
            assert rows <= earlier, f"{name} is ahead of the volume before it: {sorted(rows - earlier)}"
            earlier = rows
        return " ".join(["intact"] + [str(row) for row, _ in earlier])


class Handler(BaseHTTPRequestHandler):
    lock = threading.Lock()
    ledger = None

    def do_GET(self):
        request = self.path.partition("?")[2]
        with Handler.lock:
            try:
                Handler.ledger = Handler.ledger or Ledger()
                body = Handler.ledger.check() if request == "check" else Handler.ledger.add(int(request))
            except AssertionError as damage:
                body = f"damaged {damage}"
            except Exception as error:  # noqa: BLE001 - each of the three drivers has its own errors
                Handler.ledger = None
                body = f"unavailable {error!r}"
        self.send_response(200)
        self.send_header("Content-Length", len(body.encode()))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    def handle_error(self, *_):
        """Clients give up while the task is frozen."""


STARTED = uptime()
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
Server(("", 80), Handler).serve_forever()
