"""Inserts rows through the name `db`, and notes each acknowledged one.

A line has the row, its time, its timeline, and the time of the connection.
"""

import sys
import time
import uuid
from pathlib import Path

import psycopg2


def write(notes: Path) -> None:
    password = Path("/run/secrets/db_password").read_text().strip()
    db = psycopg2.connect(host="db", user="shop", password=password, connect_timeout=2)
    connected = time.time()
    db.autocommit = True
    with db.cursor() as cursor, notes.open("a", buffering=1) as file:
        while True:
            row = uuid.uuid4().hex
            cursor.execute(
                "insert into rows values (%s) returning left(pg_walfile_name(pg_current_wal_lsn()), 8)",
                [row],
            )
            print(row, time.time(), cursor.fetchone()[0], connected, file=file)
            time.sleep(0.1)


while True:
    try:
        write(Path(sys.argv[1]))
    except psycopg2.Error as error:
        print(error, flush=True)
        time.sleep(0.1)
