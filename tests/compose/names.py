"""Steps that use the node's resolver, as docs/guides/names.md describes."""

from laboratory.wait import block_until
from tests.compose.application import NETWORK, RUN, shell, status, succeeds
from tools.tree import ROOT

POLICY = (ROOT / "docs/guides/names.md").read_text().partition("```yaml\n")[2].partition("```")[0]
SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: backend, namespace: blog}
spec: {selector: {app: api}, ports: [{port: 80}]}
"""
WIKI = """
name: wiki
services:
  front: &web {image: busybox, command: httpd -f, init: true, networks: [near]}
  api: {<<: *web, deploy: {replicas: 2}, networks: {far: {aliases: [old_api.internal]}}}
networks:
  near: {driver: cilia, ipam: {driver: "null"}, driver_opts: {isolation: none, node: node2}}
  far: {driver: cilia, ipam: {driver: "null"}, driver_opts: {isolation: none, node: node3}}
"""
RESOLVE = "import socket, sys; print(*{each[4][0] for each in socket.getaddrinfo(sys.argv[1], 0, socket.AF_INET)})"
FEED = (ROOT / "tests/compose/feed.py").read_text()


def fetches(cluster, container, url):
    return succeeds(cluster, f"docker exec {container} timeout 3 wget -qO- {url}")


def resolve(cluster, container, name):
    """Return the addresses that glibc finds with a container's network and resolv.conf."""
    run = ("docker", "run", "--rm", "--network", f"container:{container}", "cilia", "python", "-c", RESOLVE, name)
    return set(cluster.engine.attempt(*run).stdout.split())


def find_by_name(cluster):
    """containers of open networks find scaled services and aliases by name, across nodes"""
    cluster.engine.run("docker", "compose", "-f", "-", "up", "--wait", text=WIKI)
    cluster.engine.run("docker", "compose", "-f", "-", "run", "--detach", "--name", "one-off", "api", text=WIKI)
    at = {each["name"]: each["ipv4"] for each in cluster.json("endpoint", "list", "-A")}
    scaled = {at["wiki-api-1"], at["wiki-api-2"]}
    block_until(lambda: resolve(cluster, "wiki-front-1", "old_api.internal") == scaled)
    assert resolve(cluster, "wiki-front-1", "api") == scaled
    assert not resolve(cluster, "blog-web-1", "api.wiki")
    assert not fetches(cluster, "blog-web-1", f"http://{at['wiki-api-1']}/etc/hostname")
    assert resolve(cluster, "blog-web-1", "api") == {at["blog-api-1"]}
    shell(
        cluster,
        "docker run -d --init --name labelled --network none -l cilia.node=node1 -l cilia.dns=cilia busybox httpd -f",
    )
    block_until(lambda: "Cilia" in shell(cluster, "docker exec labelled cat /etc/resolv.conf"))
    assert fetches(cluster, "labelled", "http://front.wiki/etc/hostname")
    shell(cluster, "docker rm -f one-off labelled wiki-api-2")
    block_until(lambda: resolve(cluster, "wiki-front-1", "api") == {at["wiki-api-1"]})
    shell(cluster, "docker compose -p wiki down")


def keep_dockers_resolver(cluster):
    """only a container that asks for Docker's resolver or names its own servers keeps it"""
    shell(cluster, f"{NETWORK} --ipam-driver null -o dns=docker plain")
    for run in ("docker run --rm --network plain", f"{RUN} -l cilia.dns=docker", f"{RUN} --dns 127.0.0.9"):
        assert "nameserver 127.0.0.11" in shell(cluster, f"{run} busybox cat /etc/resolv.conf")
    assert "127.0.0.11" not in shell(cluster, f"{RUN} busybox cat /etc/resolv.conf")
    shell(cluster, f"{RUN} -d --name torn -l cilia.dns=cilia --dns 127.0.0.9 busybox httpd -f")
    block_until(lambda: "replaces the container's DNS servers 127.0.0.9" in status(cluster))
    shell(cluster, "docker rm -f torn; docker network rm plain")


def resolve_without_agent(cluster):
    """a Service's name resolves while the agent is down, also after a restart of the resolver"""
    cluster.cilia("apply", "-f", "-", "--wait", text=SERVICE)
    block_until(lambda: fetches(cluster, "blog-web-1", "http://backend"))
    cluster.compose("kill", "agent1")
    assert fetches(cluster, "blog-web-1", "http://backend")
    shell(cluster, "docker restart cilia-dns1-1")
    block_until(lambda: fetches(cluster, "blog-web-1", "http://backend"))
    cluster.up("--no-deps", "agent1")
    cluster.cilia("delete", "service", "blog/backend")


def allow_by_name(cluster):
    """the documented policy allows one external name, and only after its lookup"""
    run = ("docker", "run", "-d", "--init", "--name", "feed", "--network", "cilia_default")
    cluster.engine.run(*run, "cilia", "python", "-c", FEED)
    address = shell(cluster, "docker exec feed hostname -i").strip()
    cluster.engine.run(
        "env", f"CILIA_NAMES_UPSTREAMS={address}", "docker", "compose", "up", "--wait", "--no-deps", "agent1"
    )
    block_until(lambda: fetches(cluster, "blog-web-1", "http://other.example.com"))
    cluster.cilia("apply", "-f", "-", "--wait", text=POLICY)
    for host, is_allowed in ((address, False), ("other.example.com", False), ("feed.example.com", True)):
        assert fetches(cluster, "blog-web-1", f"http://{host}") == is_allowed, host
    assert fetches(cluster, "blog-web-1", "http://api")
    over_tcp = ("docker", "run", "--rm", "--network", "container:blog-web-1", "-e", "RES_OPTIONS=use-vc")
    block_until(lambda: cluster.engine.attempt(*over_tcp, "cilia", "getent", "hosts", "api").stdout)
    cluster.cilia("policy", "delete", "blog/web-egress", "--wait")
    cluster.up("--no-deps", "agent1")
    shell(cluster, "docker rm -f feed")


STEPS = (find_by_name, keep_dockers_resolver, resolve_without_agent, allow_by_name)
