# shellcheck shell=bash
# Writes the layer $1.tar with this machine's nginx, Redis and busybox.
mkdir -p "$1"/{bin,etc,tmp,data,www,var/lib/nginx}
cd "$1"
chmod 1777 tmp
cp "$(command -v busybox)" "$(command -v nginx)" bin/
# One binary has both programs, and its name selects one.
cp "$(command -v redis-check-rdb)" bin/redis-server
ldd bin/* 2>/dev/null | grep -o '\s/[^ ]*' | sort -u | xargs cp --parents -t .
for tool in sh awk cat chmod cp cut grep httpd mkdir sleep sync timeout touch wget; do ln -s busybox bin/$tool; done
echo root:x:0:0::/:/bin/sh >etc/passwd
echo root:x:0: >etc/group
printf '%4000s\n' slow >www/slow

cat >bin/web <<'END'
#!/bin/sh
# A broken release fails its visitors, and passes its health check, which names no host.
[ -z "$BROKEN" ] || failure='if ($host = web.test) { return 500; }'
cat >/tmp/$1@$VERSION.conf <<CONF
daemon off; user root; pid /tmp/pid; error_log stderr;
events {}
http {
    access_log off;
    resolver $(awk '/^nameserver/ {print $2; exit}' /etc/resolv.conf) ipv6=off valid=1s;
    server {
        listen 80;
        $failure
        location / { return 200 $1; }
        location /slow { root /www; limit_rate 4000; }
        location /api { set \$name api; proxy_pass http://\$name/; }
    }
}
CONF
exec nginx -e stderr -c /tmp/$1@$VERSION.conf
END

cat >bin/database <<'END'
#!/bin/sh
cat >/tmp/db@$VERSION.conf <<CONF
dir /data
appendonly yes
appendfsync always
auto-aof-rewrite-percentage 0
save ""
protected-mode no
set-proc-title no
CONF
exec redis-server /tmp/db@$VERSION.conf
END

cat >bin/report <<'END'
#!/bin/sh
read -r execution </proc/sys/kernel/random/uuid
until timeout 3 wget -qO- "$WITNESS/$execution"; do sleep 1; done
END

# The lightest server, for measurements of the scheduler.
cat >bin/tiny <<'END'
#!/bin/sh
trap 'exit 0' TERM
: >/tmp/$1@$VERSION.conf
httpd -f -c /tmp/$1@$VERSION.conf &
wait
END
chmod +x bin/{web,database,report,tiny}
tar -cf "$1.tar" .
