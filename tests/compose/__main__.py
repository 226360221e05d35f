"""End-to-end test of compose.yaml on real Docker: ``python -m tests.compose``, or ``make compose``.

Each step builds on the previous ones, and the exit code is 1 if any fails. The test first checks
that Docker can run and that its containers reach the registries. If not, it fails unless
``--allow-skip`` is given. To run only some steps, name them: ``build start enforce``.
"""

import argparse
import re
import signal
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from cilia import __version__
from laboratory.wait import block_until
from tests.compose import (
    application,
    clients,
    credentials,
    gateways,
    http_rules,
    machines,
    names,
    speakers,
    subnets,
    tiers,
)
from tests.compose.cluster import ASK, COMPOSE, FAMILIES, ComposeCluster
from tests.compose.engine import start_engine
from tests.compose.packages import prepare_programs
from tests.compose.privileges import actual, documented
from tools.kernels.images import CannotPrepare
from tools.tree import ROOT

NODES: Final = (1, 2, 3)
SERVICES: Final = {"hubble", "identity", "ipam", "loadbalancer", "operator", "policy", "recorder"}
RESTARTS: Final = (("etcd",), ("nats",), ("node1", "node2", "node3"), ("frontend", "catalog"))
"""Containers that are restarted together; the others are replaced by other steps."""
GUIDE_COMMANDS: Final = (
    (ROOT / "docs/getting-started/quickstart.md")
    .read_text()
    .partition("## With Docker")[2]
    .split("```")[1]
    .splitlines()[1:]
)
"""Commands by which users start a cluster, use it and remove it."""
PKI_COMMANDS: Final = [
    line
    for line in (ROOT / "docs/operations/security.md").read_text().splitlines()
    if line.startswith("docker compose run")
]
"""Commands that renew all certificates, revoke a node's, and let it in again."""
MESH_COMMANDS: Final = (
    (ROOT / "docs/guides/mesh.md").read_text().partition("## With Docker")[2].split("```")[1].splitlines()[1:]
)
STRANGER: Final = Path(__file__).with_name("stranger.py").read_text()
ARCHIVE: Final = next(
    line
    for line in (ROOT / "docs/operations/running.md").read_text().splitlines()
    if line.startswith("docker compose exec -T")
)
PING: Final = Path(__file__).with_name("ping.yaml").read_text()
EXPORT: Final = "flows/events.log"
NEW_RELEASE: Final = "FROM cilia\nLABEL release=next\n"


def build(cluster: ComposeCluster) -> None:
    """images are built, with nothing in the cache"""
    cluster.compose("build")


def tag_images(cluster: ComposeCluster) -> None:
    """make images names all three after the registry and the version"""
    images = cluster.engine.run("make", "-s", "images", "REGISTRY=registry.example.com/team").split()[-3:]
    assert images == [
        f"registry.example.com/team/{name}:{__version__}" for name in ("cilia", "cilia-etcd", "cilia-nats")
    ]
    shown = cluster.engine.run("docker", "run", "--rm", images[0], "cilia", "version", "--client")
    assert re.search(r"commit [0-9a-f]{8}", shown), shown


def scan(cluster: ComposeCluster) -> None:
    """the scan lists what they carry of Debian's, too"""
    listed = cluster.engine.attempt(sys.executable, "-m", "tools.scan").stdout
    assert all(f"\n{name} " in listed for name in ("grpcio", "nats-server", "etcd-server", "libbpf1")), listed


def start(cluster: ComposeCluster) -> None:
    """all is healthy after the guide's first command"""
    cluster.engine.run("sh", "-c", GUIDE_COMMANDS[0])
    cluster.cilia("status", "--wait", "--timeout", "60")


def enforce(cluster: ComposeCluster) -> None:
    """containers have joined by their labels, and talk as policy says after the guide's others"""
    block_until(lambda: cluster.reached("frontend", "catalog") == FAMILIES)
    block_until(lambda: cluster.reached("catalog", "frontend") == FAMILIES)
    cluster.engine.run("sh", "-ec", "\n".join(GUIDE_COMMANDS[1:-1]))
    check_policy(cluster)


def check_policy(cluster: ComposeCluster) -> None:
    """the frontend may ask the catalog, and not the other way round"""
    block_until(lambda: cluster.reached("frontend", "catalog") == FAMILIES)
    assert not cluster.reached("catalog", "frontend")


def record(cluster: ComposeCluster) -> None:
    """flows are recorded with their verdicts"""
    wanted = {("shop/cilia-frontend", "allowed"), ("shop/cilia-catalog", "denied")}
    block_until(lambda: wanted <= {(each["source"]["workload"], each["verdict"]) for each in cluster.json("flows")})


def observe(cluster: ComposeCluster) -> None:
    """hubble has them too, at the machine's ports: its API by certificate, its page, its history"""
    tls = f"{cluster.engine.room}/tls"
    cluster.engine.run("sh", "-ec", f"docker compose run --rm -T credentials --to {tls} | sh")
    token = cluster.compose("exec", "-T", "hubble", "cat", "/hubble/token").strip()
    cluster.engine.run(sys.executable, str(Path(__file__).with_name("viewer.py")), tls, token)
    block_until(lambda: "cilia-catalog" in cluster.cilia("at", "2s", "endpoints"))


def confine(cluster: ComposeCluster) -> None:
    """each container may do what docs/operations/security.md says, and nothing else"""
    assert actual(cluster) == documented()


def collect_archive(cluster: ComposeCluster) -> None:
    """support gets an archive by the documented line, with all nodes and services, and no key"""
    archive = f"{cluster.engine.room}/cilia.tar.gz"
    cluster.engine.run("sh", "-c", ARCHIVE.replace("cilia.tar.gz", archive))
    listed, contents = (cluster.engine.run("tar", how, archive) for how in ("-tzf", "-xzOf"))
    assert set(re.findall(r"/nodes/(\w+)/status.json", listed)) == {f"node{node}" for node in NODES}
    assert set(re.findall(r"/services/(\w+)/\S+/process.json", listed)) == SERVICES
    secrets = cluster.compose("run", "--rm", "--no-deps", "pki", "sh", "-c", "sed -sn 2p /pki/*/tls.key").split()
    assert secrets
    assert not [secret for secret in secrets if secret in contents]


def connect_by_name(cluster: ComposeCluster) -> None:
    """a container without labels is connected by its name"""
    options = ("--detach", "--rm", "--init", "--network", "none", "--tmpfs", "/tmp:mode=1777", "--name", "probe")
    cluster.engine.run("docker", "run", *options, "cilia", "sleep", "infinity")
    cluster.cilia("endpoint", "create", "--node", "node3", "lab/probe", "--container", "probe")
    assert "lab/probe" in cluster.cilia("endpoint", "list")


def refuse_strangers(cluster: ComposeCluster) -> None:
    """that container reaches NATS and etcd, which refuse it, whatever certificate it makes"""
    nats, etcd = (cluster.inside("getent", "hosts", name).split()[0] for name in ("nats", "etcd"))
    inside = ("docker", "exec", "-i", "probe")
    cluster.engine.run(*inside, "cilia", "pki", "init", "--directory", "/tmp/pki", "admin.compose")
    tried = cluster.engine.run(
        *inside, "python", "-", "/tmp/pki/admin.compose", f"{nats}:4222", f"{etcd}:2379", text=STRANGER
    )
    assert tried.split() == ["refused"] * 4, tried
    tried = cluster.inside("python", "-", "/tls", "nats:4222", text=STRANGER)
    assert tried.split() == ["refused", "answered"], tried


def forget_container(cluster: ComposeCluster) -> None:
    """its endpoint goes with it"""
    cluster.engine.run("docker", "rm", "--force", "probe")
    block_until(lambda: "lab/probe" not in cluster.cilia("endpoint", "list"))


def replace_agents(cluster: ComposeCluster) -> None:
    """agents are recreated: no packet is lost, the maps are the same, and each node has its own"""
    cluster.cilia("policy", "apply", "-f", "-", "--wait", text=PING)
    before = [cluster.maps(node) for node in NODES]
    assert len({number for maps in before for number in maps.values()}) == sum(map(len, before))
    with cluster.pinging("frontend", "catalog"):
        cluster.up("--force-recreate", *(f"agent{node}" for node in NODES))
    assert [cluster.maps(node) for node in NODES] == before


def renew_credentials(cluster: ComposeCluster) -> None:
    """everybody gets a new certificate by the documented line: no packet is lost"""
    show = ("python", "-c", "import ssl; print(ssl.get_server_certificate(('nats', 4222)))")
    before = cluster.inside(*show)
    with cluster.pinging("frontend", "catalog"):
        cluster.engine.run("sh", "-c", PKI_COMMANDS[0])
        assert cluster.inside(*show) != before
        cluster.cilia("status", "--wait", "--timeout", "60")


def revoke_credentials(cluster: ComposeCluster) -> None:
    """a node is shut out, and let in again, by the documented lines: no packet is lost"""

    def all_is_well() -> bool:
        return cluster.engine.attempt(*COMPOSE, "exec", "-T", "cilia", "cilia", "status").returncode == 0

    with cluster.pinging("frontend", "catalog"):
        cluster.engine.run("sh", "-c", PKI_COMMANDS[1])
        block_until(lambda: not all_is_well())
        cluster.engine.run("sh", "-c", PKI_COMMANDS[2])
        block_until(all_is_well)
    check_policy(cluster)


def roll_out(cluster: ComposeCluster) -> None:
    """another image is rolled out: no packet is lost"""
    cluster.engine.run("docker", "build", "-t", "cilia", "-", text=NEW_RELEASE)
    before = cluster.compose("ps", "-q", "policy", "agent1").split()
    with cluster.pinging("frontend", "catalog"):
        cluster.up()
    assert not set(before) & set(cluster.compose("ps", "-q", "policy", "agent1").split())
    check_policy(cluster)


def restart_each(cluster: ComposeCluster) -> None:
    """containers that keep state are restarted, a node's with its agent"""
    for services in RESTARTS:
        cluster.compose("restart", "--timeout", "5", *services)
        check_policy(cluster)


def lose_nodes(cluster: ComposeCluster) -> None:
    """a node is killed, one removed with its volumes: the third has its maps, and all are back"""
    before = cluster.maps(1)
    cluster.compose("kill", "node2", "agent2", "dns2", "proxy2")
    cluster.compose("rm", "--stop", "--force", "node3", "agent3", "dns3", "proxy3")
    cluster.engine.run("docker", "volume", "rm", "cilia_pins3", "cilia_state3")
    cluster.cilia("node", "delete", "--force", "node3")  # a node without its state is another one
    assert not cluster.reached("frontend", "catalog")
    assert cluster.maps(1) == before
    cluster.up()
    check_policy(cluster)


def keep_state(cluster: ComposeCluster) -> None:
    """policies are still there after down and up, which works without shared mounts too"""
    cluster.compose("down")
    machines.start_without_propagation(cluster)
    check_policy(cluster)


def join_mesh(cluster: ComposeCluster) -> None:
    """the profile mesh adds a cluster by the documented lines, and one policy holds in both"""
    cluster.engine.run("env", f"CILIA_HUBBLE_EXPORT_FILE_PATH={EXPORT}", "sh", "-ec", "\n".join(MESH_COMMANDS[:-1]))
    assert "shop/catalogs" in cluster.compose("exec", "-T", "west-cilia", "cilia", "get", "services")
    check_mesh(cluster)


def keep_settings(cluster: ComposeCluster) -> None:
    """up from a new shell keeps the cluster's ID, the mesh and the export of flows"""
    cluster.engine.run("docker", "compose", "up", "--wait")
    assert EXPORT in cluster.compose("exec", "-T", "agent1", "cat", "/proc/1/environ")
    cluster.compose("restart", "frontend")  # its new endpoint needs the identity component
    check_mesh(cluster)


def check_mesh(cluster: ComposeCluster) -> None:
    """Check that the frontend reaches west's catalog, and that the local catalog does not."""
    inside = (*COMPOSE, "exec", "-T")
    west = ("west-cilia", "cilia", "endpoint", "get", "shop/cilia-west-catalog-1", "-o", "jsonpath={.ipv4} [{.ipv6}]")
    addresses = block_until(lambda: cluster.engine.attempt(*inside, *west).stdout).split()

    def reached(source: str) -> list[str]:
        return sorted(cluster.engine.attempt(*inside, source, "sh", "-c", ASK, "sh", *addresses).stdout.split())

    block_until(lambda: reached("frontend") == FAMILIES)
    assert not reached("catalog")


def remove_mesh(cluster: ComposeCluster) -> None:
    """the documented line removes both clusters"""
    cluster.engine.run("sh", "-c", MESH_COMMANDS[-1])
    assert not cluster.engine.run("docker", "ps", "-aq")


def leave_nothing(cluster: ComposeCluster) -> None:
    """down -v leaves no container, network, volume, interface or map"""
    maps = [number for node in NODES for number in cluster.maps(node).values()]
    cluster.engine.run("sh", "-c", GUIDE_COMMANDS[-1])
    for kind in (("ps", "-aq"), ("volume", "ls", "-q"), ("network", "ls", "-q", "--filter", "type=custom")):
        assert not cluster.engine.run("docker", *kind)
    links = cluster.engine.run("ip", "-o", "link")
    assert not any(kind in links for kind in ("br-", "veth", "lxc", "cilia")), links
    assert " bpf " not in cluster.engine.run("findmnt", "-rno", "FSTYPE,TARGET", "-t", "bpf").replace("/sys/fs/bpf", "")
    for number in maps:
        block_until(partial(is_gone, cluster, number))


def is_gone(cluster: ComposeCluster, number: int) -> bool:
    """Tell whether the kernel has a map no more."""
    return cluster.engine.attempt("bpftool", "map", "show", "id", str(number)).returncode != 0


STEPS: Final[tuple[Callable[[ComposeCluster], None], ...]] = (
    build,
    scan,
    start,
    enforce,
    record,
    observe,
    credentials.connect_from_host,
    credentials.renew_certificates,
    speakers.start_speakers,
    confine,
    speakers.stop_speakers,
    collect_archive,
    connect_by_name,
    refuse_strangers,
    forget_container,
    *clients.STEPS,
    gateways.serve_gateway,
    application.start_application,
    application.send_first_packets,
    application.refuse_options,
    application.publish_by_labels,
    *names.STEPS,
    http_rules.enforce_http_rule,
    subnets.fix_addresses,
    *tiers.STEPS,
    application.restart_application,
    application.stop_agent_and_driver,
    replace_agents,
    renew_credentials,
    revoke_credentials,
    roll_out,
    restart_each,
    application.check_application,
    tiers.check_tiers,
    application.start_agent_too_early,
    application.restart_docker,
    tiers.check_tiers,
    tiers.remove_tiers,
    application.remove_application,
    subnets.reach_dockers_port,  # its firewall rules stay until the next step replaces the nodes
    lose_nodes,
    keep_state,
    leave_nothing,
    join_mesh,
    keep_settings,
    remove_mesh,
    machines.start_beside_busy_loops,
    tag_images,
)


def main() -> int:
    """Carry the steps out, and print how long each took."""
    parser = argparse.ArgumentParser(description=__doc__.partition(":")[0])
    parser.add_argument("--allow-skip", action="store_true", help="succeed where no engine can run, and say why")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failed step")
    known = {step.__name__: step for step in STEPS}
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"run only these, in this order: {', '.join(known)}")
    parser.add_argument("--until", choices=known, metavar="STEP", help="stop after this step")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.steps if name not in known]:
        parser.error(f"no such step: {', '.join(unknown)}")
    if arguments.until and arguments.steps:
        parser.error("--until cannot be combined with a list of steps")
    first = STEPS[: STEPS.index(known[arguments.until]) + 1] if arguments.until else STEPS
    allows_skip, steps = arguments.allow_skip, [known[name] for name in arguments.steps] or first
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))  # as ^C does: nothing is left
    started = time.monotonic()
    try:
        prepare_programs()
        with start_engine() as engine:
            print(f"{time.monotonic() - started:6.1f} s  an engine runs", flush=True)
            return carry_out(ComposeCluster(engine), steps, keeps_going=arguments.keep_going)
    except CannotPrepare as reason:
        print(f"{'skipped' if allows_skip else 'FAILED'}: {reason}")
        return 0 if allows_skip else 1


def carry_out(cluster: ComposeCluster, steps: Sequence[Callable[[ComposeCluster], None]], *, keeps_going: bool) -> int:
    """Return 1 if a step fails, with what the containers say."""
    code = 0
    for step in steps:
        began = time.monotonic()
        try:
            step(cluster)
        except AssertionError:
            for words in (("logs", "--tail", "20"), ("ps", "-a")):
                print(cluster.engine.attempt(*COMPOSE, *words).stdout)
            print(f"FAILED    {step.__doc__}\n{traceback.format_exc()}", flush=True)
            code = 1
            if not keeps_going:
                break
        else:
            print(f"{time.monotonic() - began:6.1f} s  {step.__doc__}", flush=True)
    return code


if __name__ == "__main__":
    sys.exit(main())
