"""nginx and curl under L4, DNS and HTTP policy, while Cilia's etcd is emptied ten times."""

import json
import re
import shutil
import subprocess
import time
from collections import Counter
from pathlib import Path

import pytest
import yaml

from cilia.cli.localcluster.layout import netns_path
from cilia.contracts.ids import history_of
from cilia.contracts.principals import ELECTED
from laboratory.programs.nginx import nginx_command
from laboratory.runtimes.image import archive, pack_image
from laboratory.wait import block_until
from tests.kubernetes.scenarios.installation import COMPONENT, Installation
from tests.kubernetes.scenarios.manifests import PORT, admit, manifest, of_app, pod, service
from tests.kubernetes.scenarios.namespace import SECONDS
from tests.kubernetes.scenarios.test_dns import DNS_RULE, coredns  # noqa: F401

pytestmark = pytest.mark.timeout(1500)

IMAGE = "localhost/nginx-curl:1"
WORLD_PORT = 8005
RESTARTED = {3: ("kubernetes", "policy"), 6: tuple(ELECTED), 9: (*ELECTED, "agent")}
"""Round -> the components that lose their memory together with etcd."""
CURL = "curl -4s --rate 5/s --max-time {seconds} -H Connection:close -o /dev/null -w '{name} %{{http_code}}\\n'"


def pack_programs(directory: Path) -> Path:
    """Return an image with this machine's nginx and curl."""
    programs = [str(shutil.which(name)) for name in ("nginx", "curl", "sh")]
    libraries = re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", *programs], text=True))
    files = {path[1:]: Path(path).read_bytes() for path in (*programs, *libraries)}
    files["nginx.conf"] = Path(nginx_command(directory, [PORT])[-1]).read_bytes().replace(bytes(directory), b"")
    files |= {"etc/passwd": b"nobody:x:1:1::/:\n", "etc/group": b"nogroup:x:1:\n", "var/lib/nginx/.keep": b""}
    return pack_image(directory / "image.tar", IMAGE, archive(files), {"Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"]})


def running(name: str, node: str, script: str) -> dict:
    ports = [{"name": "http", "containerPort": PORT}]
    container = {"name": name, "image": IMAGE, "command": ["sh", "-c", script], "ports": ports}
    return pod(name, node, containers=[container], terminationGracePeriodSeconds=0)


def curls(requests: dict[str, tuple[str, str]]) -> str:
    """Return a script that repeats requests, each on a new connection, and logs their status.

    A curl process caches DNS responses, so it makes only a few requests.
    """
    return "".join(
        f"while :; do {CURL.format(name=name, seconds=0.2 if status == '000' else 20)} '{url}?[1-25]'; done & "
        for name, (url, status) in requests.items()
    )


def history_in(installation: Installation) -> int:
    """Return the number of etcd's history, if the cluster is healthy and all nodes enforce it."""
    done = installation.cluster.attempt("cilia", "--cluster", "k8s", "policy", "wait", "-o", "json")
    return -1 if done.returncode else history_of(json.loads(done.stdout)["revision"])


def empty_etcd(installation: Installation, restarted: tuple[str, ...]) -> None:
    """Lose the data of the only voter, so that the manager rebuilds etcd."""
    (voter,) = installation.voters()
    voter.run("rm", "-r", "/var/lib/cilia-etcd/data/member")
    installation.signal("KILL", "etcd", voter.name)
    if restarted:
        installation.kubectl("delete", "pods", "-l", f"{COMPONENT} in ({','.join(restarted)})", "--grace-period=1")


@pytest.fixture(autouse=True)
def nginx_outside(world, tmp_path_factory):
    command = nginx_command(tmp_path_factory.mktemp("world"), [WORLD_PORT])
    with subprocess.Popen(["nsenter", f"--net={netns_path(world.network)}", *command]) as nginx:
        yield
        nginx.kill()


def test_policy_verdicts_stay_unchanged_while_etcd_is_wiped(cluster, installation, namespace, world, tmp_path, report):
    cluster.load(pack_programs(tmp_path))
    http = {"ports": [{"port": str(PORT), "protocol": "TCP"}], "rules": {"http": [{"path": "/public.*"}]}}
    egress = [yaml.safe_load(DNS_RULE), {"toFQDNs": [{"matchName": "udp.example.test"}]}, {"toEndpoints": [{}]}]
    rules = {"api": {"ingress": [{"toPorts": [http]}]}, "client": {"egress": egress}}
    rules["stranger"] = {"egress": [{"toEntities": ["all"]}], "egressDeny": [{"toCIDR": [f"{world.ipv4}/32"]}]}
    policies = (
        manifest("CiliumNetworkPolicy", app, {"endpointSelector": {"matchLabels": {"app": app}}, **spec})
        for app, spec in rules.items()
    )
    namespace.apply(*policies, admit("web", of_app("client")), service("web"), service("api"))
    namespace.start(*(running(app, "node2", "exec nginx -e stderr -c /nginx.conf") for app in ("web", "api")))
    web, api = (namespace.cluster_ips(app)[0] for app in ("web", "api"))
    requests = {
        "client": {
            "l4-allowed": (f"http://{web}/", "200"),
            "http-allowed": (f"http://{api}/public", "200"),
            "http-forbidden": (f"http://{api}/admin", "403"),
            "dns-allowed": (f"http://udp.example.test.:{WORLD_PORT}/", "200"),
            "dns-forbidden": (f"http://a.denied.example.test.:{WORLD_PORT}/", "000"),
        },
        "stranger": {
            "l4-forbidden": (f"http://{web}/", "000"),
            "cidr-forbidden": (f"http://{world.ipv4}:{WORLD_PORT}/", "000"),
        },
    }
    expected = {f"{name} {status}" for each in requests.values() for name, (_, status) in each.items()}
    namespace.start(*(running(app, "node1", curls(each) + "wait") for app, each in requests.items()))

    def results() -> Counter[str]:
        return Counter(line for app in requests for line in namespace.kubectl("logs", app).splitlines())

    block_until(lambda: expected <= results().keys() and history_in(installation) >= 0)
    before, history = results(), history_in(installation)
    for number in range(1, 11):
        began = time.monotonic()
        empty_etcd(installation, RESTARTED.get(number, ()))
        history = block_until(lambda: (now := history_in(installation)) > history and now, seconds=SECONDS)  # noqa: B023
        report(f"round {number}: recovered after {time.monotonic() - began:.0f} s")
        assert (results() - before).keys() <= expected
    servers = ("logs", "-l", f"{COMPONENT}=server", "--all-containers", "--tail=-1")
    reasons = re.findall("rebuilding etcd at .*", installation.kubectl(*servers))
    assert reasons
    assert all("have lost their data" in each for each in reasons)
    namespace.start(pod("late", "node1"))
    report(str(dict(during := results() - before)))
    assert during.keys() == expected
