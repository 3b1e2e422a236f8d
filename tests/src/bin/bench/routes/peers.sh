# Writes the configuration of the backend and of the other proxies. Proxy N listens at 808N, and with TLS at 844N.
# Port 845N leads to the backend on the host $REMOTE. Only that one has /remote/small.
mkdir -p second/remote
echo hello | tee second/remote/small >small
truncate -s 1G large
cat bench.crt bench.key >bench.pem

nginx_with() { # NAME WORKERS SERVER
    cat >"$1.conf" <<END
user root; daemon off; pid $1.pid; error_log /dev/null; worker_processes $2;
events { worker_connections 4096; }
http { access_log off; sendfile on; keepalive_requests 100000000; $3 }
END
}
nginx_with backend 1 "server { listen 127.0.0.1:9000; root $PWD; open_file_cache max=8; }"
nginx_with remote 1 "server { listen 9000; root $PWD/second; open_file_cache max=8; }"
nginx_with nginx auto 'upstream app { server 127.0.0.1:9000; keepalive 128; keepalive_requests 100000000; }
server {
    listen 8081; listen 8441 ssl http2; ssl_protocols TLSv1.3; ssl_certificate bench.crt; ssl_certificate_key bench.key;
    location / {
        proxy_pass http://app; proxy_http_version 1.1; proxy_max_temp_file_size 0; proxy_set_header Connection "";
        proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
    }
}'

cat >haproxy.cfg <<END
global
    maxconn 4096
listen app
    mode http
    bind :8082
    bind :8442 ssl crt bench.pem alpn h2,http/1.1
    option forwardfor
    http-reuse always
    server app 127.0.0.1:9000
listen remote
    mode http
    bind :8452 ssl crt bench.pem alpn h2,http/1.1
    option forwardfor
    http-reuse always
    server app $REMOTE:9000
END

cat >traefik.yml <<END
global: {checkNewVersion: false}
entryPoints: {plain: {address: ":8083"}, secure: {address: ":8443", http: {tls: {}}}}
providers: {file: {filename: routers.yml}}
END
cat >routers.yml <<'END'
tls: {stores: {default: {defaultCertificate: {certFile: bench.crt, keyFile: bench.key}}}}
http:
  routers: {app: {rule: "PathPrefix(`/`)", service: app}}
  services: {app: {loadBalancer: {servers: [{url: "http://127.0.0.1:9000"}]}}}
END

cat >Caddyfile <<END
{
    admin off
    auto_https off
}
(app) {
    reverse_proxy 127.0.0.1:9000 {
        transport http {
            keepalive_idle_conns_per_host 128
        }
    }
}
http://:8084 {
    import app
}
https://:8444 {
    tls bench.crt bench.key
    import app
}
END
