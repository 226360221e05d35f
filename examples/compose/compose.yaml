# An ordinary Compose application. Only its networks section is specific to Cilia.
name: blog

services:
  db:
    image: busybox
    command: httpd -f -p 5432
    init: true
    restart: unless-stopped
    healthcheck: {test: "wget -qO- http://127.0.0.1:5432/etc/hostname", interval: 2s}
  api:
    image: busybox
    # It needs the network immediately, and exits if its first request fails.
    command: sh -ec "wget -qO /tmp/index.html http://db:5432/etc/hostname; exec httpd -f -h /tmp"
    init: true
    depends_on: {db: {condition: service_healthy}}
  web:
    image: busybox
    command: httpd -f
    init: true
    restart: unless-stopped
    ports: ["127.0.0.1:8080:80"]

networks:
  default:
    driver: cilia
    ipam: {driver: "null"}
