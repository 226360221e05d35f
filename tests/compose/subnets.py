"""Steps for fixed addresses, and for a Docker engine that shares a node's network."""

from laboratory.wait import block_until
from tests.compose.application import NETWORK, shell, status, succeeds
from tests.compose.tiers import addresses, reaches, up
from tools.tree import ROOT

MANUAL = (ROOT / "docs/getting-started/docker.md").read_text()
FIXED = "name: fixed\n" + MANUAL.partition("## Fixed addresses")[2].partition("```yaml\n")[2].partition("```")[0]
ADDRESS, SUBNET = "172.28.0.53", "172.28.0.0/24"
SECOND_ENGINE = r"""
parent=$(tr '\0' '\n' </proc/$(cat /run/docker.pid)/cmdline | grep -A1 -e --cgroup-parent | tail -1)
nsenter --net -t $(docker inspect -f '{{.State.Pid}}' cilia-node3-1) unshare --mount sh -ec "
    mount -t tmpfs tmpfs /run
    exec dockerd -H unix://$0.sock --pidfile $0.pid --data-root $0 --bip 192.168.99.1/24 --userland-proxy=false \
        --cgroup-parent $parent --exec-opt native.cgroupdriver=cgroupfs" >$0.log 2>&1 </dev/null &
"""


def fix_addresses(cluster):
    """the manual's fixed address works from every node, and its subnet is returned afterwards"""
    up(cluster, FIXED + "    driver_opts: {isolation: project}\n")
    shell(
        cluster,
        "docker run -d --init --name linked -l cilia.dns=docker --network fixed_default --link fixed-web-1:old busybox httpd -f",
    )
    assert reaches(cluster, "linked", ADDRESS, "web", "web.fixed_default", "old")
    for node in ("node2", "node3"):
        shell(cluster, f"{NETWORK} --ipam-driver null -o isolation=none -o node={node} away")
        shell(cluster, "docker run -d --init --name visitor --network away busybox httpd -f")
        block_until(lambda: reaches(cluster, "visitor", ADDRESS))
        shell(cluster, "docker rm -f visitor; docker network rm away")
    assert not reaches(cluster, "cilia-catalog-1", ADDRESS), "the shop's policy must deny this"
    shell(
        cluster, f"docker restart fixed-web-1; curl -fm 5 --retry 3 --retry-connrefused http://{ADDRESS}/etc/hostname"
    )
    assert SUBNET in cluster.cilia("ipam", "show")
    assert "docker_" not in status(cluster)
    cluster.cilia("ipam", "check")
    shell(cluster, "docker rm -f linked; docker compose -p fixed down")
    shell(cluster, f"{NETWORK} -o node=node2 --subnet 172.28.0.0/16 wider; docker network rm wider")
    block_until(lambda: "docker_" not in cluster.cilia("ipam", "show"))
    block_until(lambda: ADDRESS not in shell(cluster, "ip route"))


def reach_dockers_port(cluster):
    """pods reach a port that a Docker engine on their node publishes from a bridge container"""
    root = cluster.engine.room / "second"
    second = f"docker -H unix://{root}.sock"
    cluster.engine.run("sh", "-ec", SECOND_ENGINE, str(root))
    try:
        block_until(lambda: succeeds(cluster, f"{second} version"))
        shell(cluster, f"docker save busybox | {second} load; {second} run -d --init -p 8099:80 busybox httpd -f")
        (node,) = addresses(cluster, "cilia-node3-1").values()
        for name in ("node3", "node1"):
            shell(cluster, f"{NETWORK} --ipam-driver null -o node={name} beside")
            shell(
                cluster, f"docker run --rm --init --network beside busybox timeout 9 wget -qO- {node}:8099/etc/hostname"
            )
            shell(cluster, "docker network rm beside")
    finally:
        shell(cluster, f"kill $(cat {root}.pid); while [ -e {root}.pid ]; do sleep 1; done")
