"""Steps that compare an application with two tiers on Docker's bridge and on Cilia."""

import json
from itertools import product

from laboratory.wait import block_until
from tests.compose.application import NETWORK, is_published, shell, status, succeeds
from tests.compose.cluster import COMPOSE

TIERS = """
name: tiers
x-web: &web {{image: busybox, command: httpd -f, init: true, restart: unless-stopped, dns: [{dns}]}}
services:
  proxy: {{<<: *web, networks: [front], ports: ["80"]}}
  web: {{<<: *web, networks: [front]}}
  api: {{<<: *web, networks: {{front: , back: {{aliases: [jobs]}}}}, ports: ["80"]}}
  worker: {{<<: *web, networks: [back]}}
  db: {{<<: *web, networks: [back], expose: ["80"]}}
networks:
  front: {{{driver}}}
  back: {{internal: true, {driver}}}
"""
NO_UPSTREAM = "127.0.0.1"
ON_BRIDGE = TIERS.format(dns=NO_UPSTREAM, driver="driver: bridge")
WITH_SUBNETS = TIERS.format(dns=NO_UPSTREAM, driver="driver: cilia")
WITH_RESOLVER = TIERS.format(dns="", driver='driver: cilia, ipam: {driver: "null"}')
FRONT, BACK = {"proxy", "web", "api"}, {"api", "worker", "db"}
SERVICES = sorted(FRONT | BACK)
NAMES = [name + suffix for name in (*SERVICES, "jobs") for suffix in ("", ".tiers_front", ".tiers_back")]
NAMES_AT_ONCE = 6  # each takes up to twelve queries, and they share one deadline
PROBE = """
for host; do (
    said=$(timeout 4 wget -qO /dev/null "http://$host/etc/hostname" 2>&1) && echo "$host reached" && exit
    case $said in *"bad address"*) echo "$host unknown";; *) echo "$host closed";; esac
) & done; wait
"""
ECHO = "s.bind(('', 7))\nwhile True: s.sendto(*s.recvfrom(9))"
ASK = "s.settimeout(2); s.connect((sys.argv[1], 7)); s.send(b'x'); s.recv(9)"
UDP = "import socket, sys; s = socket.socket(type=socket.SOCK_DGRAM)\n"


def up(cluster, text):
    cluster.engine.run("docker", "compose", "-f", "-", "up", "--wait", text=text)


def addresses(cluster, container, key="IPAddress"):
    (found,) = json.loads(cluster.engine.run("docker", "inspect", container))
    return {name: each[key] for name, each in found["NetworkSettings"]["Networks"].items()}


def probe(cluster, container, *hosts):
    said = cluster.engine.run("docker", "exec", container, "sh", "-c", PROBE, "sh", *hosts)
    return dict(line.split() for line in said.splitlines())


def reaches(cluster, container, *hosts):
    return set(probe(cluster, container, *hosts).values()) == {"reached"}


def survey(cluster):
    """Return the peers that each service reaches by address, and the outcome of each name."""
    at = {each: service for service in SERVICES for each in addresses(cluster, f"tiers-{service}-1").values()}
    at[addresses(cluster, "outside", "Gateway")["bridge"] + ":8090"] = "world"
    found = {service: probe(cluster, f"tiers-{service}-1", *at) for service in SERVICES}
    for service, first in product(SERVICES, range(0, len(NAMES), NAMES_AT_ONCE)):
        found[service] |= probe(cluster, f"tiers-{service}-1", *NAMES[first : first + NAMES_AT_ONCE])
    peers = {service: {at[host] for host in at if said[host] == "reached"} for service, said in found.items()}
    return peers, {(service, name, said[name]) for service, said in found.items() for name in NAMES}


def host_port(cluster, container):
    return block_until(lambda: [each for each in cluster.json("docker", "ports") if each["container"] == container])[0][
        "port"
    ]


def compare_tiers(cluster):
    """five services in two tiers have the same reachability and names as on Docker's bridge"""
    shell(cluster, "docker run -d --init --name outside -p 8090:80 busybox httpd -f")
    up(cluster, ON_BRIDGE)
    peers, names = survey(cluster)
    public = FRONT | {"world"}
    assert peers == {"proxy": public, "web": public, "api": public | BACK, "worker": BACK, "db": BACK}, peers
    for text in (WITH_SUBNETS, WITH_RESOLVER):
        shell(cluster, "docker compose -p tiers down")
        up(cluster, text)
        block_until(lambda: reaches(cluster, "tiers-db-1", "jobs"))
        found = survey(cluster)
        assert found == (peers, names), (text, found[0], sorted(found[1] ^ names))
    shell(cluster, "docker rm -f outside")


def explain_tiers(cluster):
    """policy explain names the networks, and commands accept a container with two endpoints"""
    explain = (*COMPOSE, "exec", "-T", "cilia", "cilia", "policy", "explain")
    denied = cluster.engine.attempt(*explain, "tiers/tiers-web-1", "tiers/tiers-db-1", "80/TCP")
    assert "tiers_back" in denied.stdout, denied
    cluster.engine.run(*explain, "tiers/tiers-api-1", "tiers/tiers-db-1", "80/TCP", "--expect", "allowed")
    cluster.cilia("endpoint", "relabel", "tiers/tiers-api-1", "mark=1")
    assert len(cluster.json("endpoint", "list", "-n", "tiers", "-l", "mark=1")) == 2
    cluster.cilia("endpoint", "relabel", "tiers/tiers-api-1", "mark-")


def reply_on_each_network(cluster):
    """a sidecar's UDP socket replies from the address that each tier uses"""
    run = ("docker", "run", "--rm", "--init", "--network")
    cluster.engine.run(*run, "container:tiers-api-1", "-d", "--name", "echo", "cilia", "python", "-c", UDP + ECHO)
    for client in ("web", "db"):
        ask = (*run, f"container:tiers-{client}-1", "cilia", "python", "-c", UDP + ASK, "api")
        block_until(lambda ask=ask: cluster.engine.attempt(*ask).returncode == 0)
    shell(cluster, "docker rm -f echo")


def check_tiers(cluster):
    """the tiers stay apart, and each address of the service between them works"""
    block_until(
        lambda: all(addresses(cluster, "tiers-api-1").values()) and all(addresses(cluster, "tiers-db-1").values())
    )
    api = [*addresses(cluster, "tiers-api-1").values()]
    api += [f"[{each}]" for each in addresses(cluster, "tiers-api-1", "GlobalIPv6Address").values()]
    block_until(lambda: succeeds(cluster, "docker exec tiers-web-1 true") and reaches(cluster, "tiers-web-1", *api))
    block_until(lambda: reaches(cluster, "tiers-api-1", "db", "web"))
    assert not reaches(cluster, "tiers-web-1", *addresses(cluster, "tiers-db-1").values())
    block_until(lambda: is_published(cluster, host_port(cluster, "tiers-api-1")))


def change_networks(cluster):
    """a running container joins and leaves networks, its first one too, and keeps its port"""
    proxy, port = "tiers-proxy-1", host_port(cluster, "tiers-proxy-1")
    (db,), (web,) = (addresses(cluster, f"tiers-{each}-1").values() for each in ("db", "web"))
    cluster.cilia("endpoint", "relabel", f"tiers/{proxy}", "reviewed=true")
    for change, expected in (
        ("connect tiers_back", {db, web}),
        ("disconnect tiers_front", {db}),
        ("connect tiers_front", {db, web}),
        ("disconnect tiers_back", {web}),
    ):
        shell(cluster, f"docker network {change} {proxy}")
        found = probe(cluster, proxy, db, web)
        assert {host for host, said in found.items() if said == "reached"} == expected, (change, found)
        assert is_published(cluster, port) == (web in expected), change
    assert "reviewed=true" in cluster.cilia("endpoint", "get", f"tiers/{proxy}", "-o", "json")
    shell(cluster, f"{NETWORK} --ipam-driver null -o node=node2 far")
    refused = cluster.engine.attempt("sh", "-c", "docker run --rm --network far --network tiers_front busybox true")
    assert "must have the same node" in refused.stderr, refused
    shell(cluster, "docker network rm far")


def keep_chosen_ports(cluster):
    """chosen ports and the tiers survive a restart of the driver and the agent"""
    run = "docker run -d --init --network tiers_front"
    shell(cluster, f"{run} --name all --expose 80 -P busybox httpd -f")
    for name in ("first", "second"):
        shell(cluster, f"{run} --name {name} -p 8100-8101:80 busybox httpd -f")
    shell(cluster, "docker rm -f first")
    ports = {name: host_port(cluster, name) for name in ("all", "second", "tiers-api-1")}
    assert ports["second"] == 8101
    shell(cluster, "docker restart -t 0 cilia-driver-1 cilia-agent1-1")
    block_until(lambda: all(is_published(cluster, port) for port in ports.values()), seconds=120)
    assert ports == {name: host_port(cluster, name) for name in ports}
    shell(cluster, "docker rm -f all second")
    check_tiers(cluster)
    block_until(lambda: "tiers" not in status(cluster))


def remove_tiers(cluster):
    """the tiers are removed with their endpoints and ports"""
    shell(cluster, "docker compose -p tiers down")
    block_until(lambda: not cluster.json("endpoint", "list", "-n", "tiers"))
    block_until(lambda: "tiers" not in cluster.cilia("docker", "ports"))


STEPS = (compare_tiers, explain_tiers, reply_on_each_network, change_networks, keep_chosen_ports)
