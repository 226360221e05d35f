"""Steps that run examples/compose on the network driver (docs/getting-started/docker.md)."""

from laboratory.wait import block_until
from tests.compose.cluster import COMPOSE
from tools.tree import ROOT

*EXAMPLE, REMOVE = (
    (ROOT / "docs/getting-started/docker.md").read_text().partition("## Example")[2].split("```")[1].splitlines()[1:]
)
APPLICATION = "docker compose -f examples/compose/compose.yaml"
RUN = "docker run --rm --init --network blog_default"
NETWORK = "docker network create -d cilia"
FIRST_PACKET = "-l cilia.namespace=blog -l cilia.label.app={} busybox ping -c 1 -W 2 {}"


def shell(cluster, script):
    return cluster.engine.run("sh", "-ec", script)


def succeeds(cluster, script):
    return cluster.engine.attempt("sh", "-ec", script).returncode == 0


def is_published(cluster, port=8080):
    return succeeds(cluster, f"curl -fm 2 http://127.0.0.1:{port}/etc/hostname")


def status(cluster):
    return cluster.engine.attempt(*COMPOSE, "exec", "-T", "cilia", "cilia", "status").stdout


def names(cluster):
    return sorted(
        each["name"] for each in cluster.json("endpoint", "list", "-A") if each["namespace"] not in ("shop", "tiers")
    )


def check_application(cluster):
    """the application still works under its policy"""
    block_until(lambda: is_published(cluster))
    block_until(lambda: succeeds(cluster, "docker exec blog-web-1 timeout 2 wget -qO- http://api"))
    assert not succeeds(cluster, "docker exec blog-web-1 timeout 2 wget -qO- http://db:5432/etc/hostname")
    block_until(lambda: names(cluster) == ["blog-api-1", "blog-db-1", "blog-web-1"])


def start_application(cluster):
    """a Compose application runs on the network driver, by the manual's commands"""
    assert "DROPPED at ingress of blog/blog-db-1" in shell(cluster, "\n".join(EXAMPLE))
    drop = cluster.json("observe", "--drops", "--to-workload", "blog/blog-db", "--last", "1")
    assert drop["destination_owner"] == "ComposeService/blog-db"
    check_application(cluster)


def send_first_packets(cluster):
    """policy and networks decide a container's first packet, in both families and across nodes"""
    api = cluster.json("endpoint", "get", "blog/blog-api-1")
    shell(cluster, f"{NETWORK} --ipam-driver null -o node=node2 far; {NETWORK} --ipam-driver null near")
    for address in (api["ipv4"], api["ipv6"]):
        shell(cluster, f"{RUN} {FIRST_PACKET.format('web', address)}")
        for network, app in (("blog_default", "other"), ("near", "web"), ("far", "web")):
            run = f"docker run --rm --network {network} {FIRST_PACKET.format(app, address)}"
            denied = cluster.engine.attempt("sh", "-c", run)
            assert "1 packets transmitted, 0 packets received" in denied.stdout, denied
    shell(cluster, "docker network rm near")
    shell(cluster, "docker network rm far")


def refuse_options(cluster):
    """options that the driver cannot honour are refused by name, and leave nothing behind"""
    cluster.engine.run("docker", "build", "-t", "posing", "-", text="FROM busybox\nLABEL cilia.label.app=api\n")
    shell(cluster, "docker network create other")
    for command, reason in (
        (f"{NETWORK} --subnet 10.244.7.0/24 x", "overlaps pod pool default"),
        (f"{NETWORK} --subnet 10.96.0.0/24 x", "docker_subnets"),
        (f"{NETWORK} --ipv6 --subnet fd00:1::/64 x", "subnet fd00:1::/64"),
        (f"{NETWORK} --ipam-driver null -o isolation=yes x", "isolation=yes"),
        (f"{NETWORK} --ipam-driver null -o node=node9 x", "node 'node9'"),
        (f"{NETWORK} --ipam-driver null -o nod=node1 x", "nod=node1"),
        (f"{RUN} -p 127.0.0.1:8080:80 busybox true", "127.0.0.1:8080/tcp: Address already in use"),
        (f"{NETWORK} --ipam-driver null -o dns=yes x", "dns=yes"),
        (f"{RUN} -l cilia.dns=true busybox true", "cilia.dns=true"),
        (f"{RUN} -p 80/sctp busybox true", "only TCP and UDP"),
        (f"{RUN} -l cilia.lable.app=web busybox true", "cilia.lable.app=web"),
        (f"{RUN} -l cilia.node=node3 busybox true", "cilia.node=node3"),
        (f"{RUN} --mac-address 02:00:00:00:00:01 busybox true", "mac_address"),
        (f"{RUN} --network other busybox true", "bypass policy"),
        (f"{RUN} posing true", "comes from the container's image"),
    ):
        done = cluster.engine.attempt("sh", "-c", command)
        assert done.returncode, command
        assert reason in done.stderr, done.stderr
    shell(cluster, "docker network rm other")
    check_application(cluster)
    assert ": cil" not in shell(cluster, "ip -o link")


def publish_by_labels(cluster):
    """a labelled container gets its ports, under policy; one on Docker's bridge is reported"""
    run = "docker run -d --init -l cilia.node=node3 -l cilia.namespace=blog"
    shell(cluster, f"{run} --name closed --network none -l cilia.label.app=api -p 8082:80 busybox httpd -f")
    shell(cluster, f"{run} --name open --network none -p 8081:80 busybox httpd -f")
    shell(cluster, f"{run} --name bridged busybox httpd -f")
    block_until(lambda: is_published(cluster, 8081))
    block_until(lambda: "'bridged': it has Cilia's labels, but runs without policy" in status(cluster))
    assert not is_published(cluster, 8082)
    assert "ingress of blog/closed" in cluster.cilia("observe", "--drops", "--to", "blog/closed", "--last", "1")
    shell(cluster, "docker rm -f open closed bridged")
    block_until(lambda: "Docker" not in status(cluster))
    block_until(lambda: ":8081" not in shell(cluster, "ss -ltn"))


def restart_application(cluster):
    """the application is restarted and recreated"""
    for services in ("db", "api web"):  # restart ignores depends_on, and api exits without db
        shell(cluster, f"{APPLICATION} restart {services}; {APPLICATION} up --wait")
    check_application(cluster)
    shell(cluster, f"{APPLICATION} up --wait --force-recreate")
    check_application(cluster)


def stop_agent_and_driver(cluster):
    """without the agent or the driver, traffic continues; both clean up when they return"""
    shell(cluster, f"{RUN} -d --name brief busybox sleep 600")
    cluster.compose("kill", "agent1")
    shell(cluster, "docker rm -f brief")
    assert is_published(cluster)
    assert "node1 is unavailable" in cluster.engine.attempt("sh", "-c", f"{RUN} busybox true").stderr
    cluster.up("--no-deps", "agent1")
    check_application(cluster)
    cluster.compose("kill", "driver")
    shell(cluster, "docker exec blog-web-1 timeout 2 wget -qO- http://api")
    block_until(lambda: "Docker network driver has stopped reporting" in status(cluster))
    cluster.up("--no-deps", "driver")
    check_application(cluster)


def start_agent_too_early(cluster):
    """the driver starts an agent that Docker tried before its node"""
    cluster.compose("stop", "agent3", "dns3", "proxy3", "node3")
    assert cluster.engine.attempt("docker", "start", "cilia-agent3-1").returncode
    assert cluster.engine.attempt("docker", "start", "cilia-dns3-1").returncode
    assert cluster.engine.attempt("docker", "start", "cilia-proxy3-1").returncode
    shell(cluster, "docker start cilia-node3-1 && docker restart cilia-driver-1")
    block_until(lambda: len(cluster.compose("ps", "--quiet", "agent3", "dns3", "proxy3").split()) == 3)


def restart_docker(cluster):
    """after a restart of Docker, the containers that have a restart policy return"""
    shell(cluster, "pid=$(cat /run/docker.pid); kill $pid; while kill -0 $pid; do sleep 1; done")
    block_until(lambda: is_published(cluster), seconds=300)
    cluster.up()
    shell(cluster, f"{APPLICATION} up --wait")
    check_application(cluster)


def remove_application(cluster):
    """the application is removed with its endpoints, routes and ports"""
    address = cluster.json("endpoint", "get", "blog/blog-web-1")["ipv4"]
    assert f"{address} via" in shell(cluster, "ip route")
    shell(cluster, REMOVE)
    block_until(lambda: not names(cluster))
    block_until(lambda: f"{address} via" not in shell(cluster, "ip route"))
    assert ":8080" not in shell(cluster, "ss -ltn")
