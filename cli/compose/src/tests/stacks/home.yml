version: "3"

services:
  pihole:
    image: pihole/pihole:2024.07.0
    ports:
      - "53:53/tcp"
      - "53:53/udp"
      - "127.0.0.1:8081:80"
    environment:
      TZ: Europe/Berlin
      WEBPASSWORD: ''
    volumes:
      - ./etc-pihole:/etc/pihole
    dns: [127.0.0.1, 1.1.1.1]
    cap_add: [NET_ADMIN]
    restart: unless-stopped

  vpn:
    image: linuxserver/wireguard:1.0.20210914
    cap_add: [NET_ADMIN, SYS_MODULE]
    sysctls:
      - net.ipv4.conf.all.src_valid_mark=1
    volumes:
      - /lib/modules:/lib/modules:ro

  jellyfin:
    image: jellyfin/jellyfin:10.10.0
    user: 1000:1000
    group_add: [video]
    devices: [/dev/dri:/dev/dri]
    volumes:
      - media:/media:ro,nocopy
      - cache:/cache:cached
    labels: {diun.enable: "true"}

volumes:
  media: {driver_opts: {type: nfs4, o: addr=nas, device: ":/media"}}
  cache:
