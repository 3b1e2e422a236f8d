#!/bin/sh
# A ledger for busybox, in a plain file whose rows refer to uploads. tests/lab/src/ledger.rs has the protocol.
# The script starts the server, which then runs it for each request.
set -e
uptime() { cut -d' ' -f1 /proc/uptime; }

case ${QUERY_STRING-start} in
start)
    uptime >/tmp/started
    mkdir /tmp/cgi-bin
    cp "$0" /tmp/cgi-bin/ledger
    chmod +x /tmp/cgi-bin/ledger
    touch /db/rows
    trap 'exit 0' TERM
    httpd -f -h /tmp &
    wait
    ;;
check)
    printf 'Content-Type: text/plain\r\n\r\n'
    cp /db/rows /tmp/rows.$$
    grep -rh . /uploads >/tmp/uploads.$$ || true
    lacking=$(awk 'FILENAME ~ /uploads/ { has[$0] } FILENAME ~ /rows/ && !($0 in has)' /tmp/uploads.$$ /tmp/rows.$$)
    if [ -z "$lacking" ]; then echo intact $(cat /tmp/rows.$$); else echo damaged rows lack their files: $lacking; fi
    ;;
*)
    echo "$QUERY_STRING" >"/uploads/$QUERY_STRING"
    sync "/uploads/$QUERY_STRING" /uploads
    echo "$QUERY_STRING" >>/db/rows
    sync /db/rows /db
    printf 'Content-Type: text/plain\r\n\r\n%s %s\n' "$(cat /tmp/started)" "$(uptime)"
    ;;
esac
