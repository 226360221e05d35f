"""Each guide's example has the result that its page promises.

Every test runs one shell script with its own mounts and processes, and starts its own cluster. The
script stops at the first command that fails.
"""

import re
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from laboratory.programs.envoy import envoy_path
from tests.cluster.test_documentation import paste
from tests.cluster.test_node_check import complaints, on_host
from tools.tree import ROOT

pytestmark = pytest.mark.cluster


def example(page: str, heading: str, index: int = 0) -> str:
    """Return a code block of a page, counting from the first block after a heading."""
    _, found, rest = (ROOT / "docs" / page).read_text().partition(f"# {heading}\n")
    assert found, f"{page} has no heading {heading!r}"
    return re.findall(r"^```\w*\n(.*?)^```", rest, re.MULTILINE | re.DOTALL)[index]


def request(client: str, server: str) -> str:
    """Return a command that requests a page from one of the demo's pods, from another pod."""
    address = f"$(cilia get endpoint {server} -o 'jsonpath={{.ipv4}}')"
    return f"ip netns exec cilia-demo.pod.{client.replace('/', '.')} curl -s --noproxy '*' -m 3 {address}"


@dataclass
class Shell:
    """A user's shell, in a directory with a copy of the examples."""

    directory: Path

    def save(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)

    def read(self, name: str) -> str:
        return (self.directory / name).read_text()

    def run(self, *scripts: str) -> str:
        """Run the scripts, and return their output with all whitespace collapsed."""
        record = 'ip() { command ip "$@" | tee -a responses; }'
        shown = paste(f"cd {self.directory}", "cilia demo --copy-examples examples", record, *scripts)
        return " ".join(shown.split())

    def run_on_demo(self, *scripts: str) -> str:
        """Run the scripts on the demo's cluster. The result omits the demo's own output."""
        start = example("getting-started/quickstart.md", "The demo").splitlines()[0]
        stop = example("getting-started/quickstart.md", "The demo", 1).strip()
        return self.run(start, "echo END-OF-DEMO", *scripts, stop).partition("END-OF-DEMO")[2]

    @property
    def responses(self) -> str:
        """Output of all ``ip`` commands, which includes the clients in ``ip netns exec``."""
        return self.read("responses")


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    return Shell(tmp_path)


def test_policy_guide_example_allows_database_access_until_undone(shell):
    shell.save("batch.yaml", example("guides/policy.md", "Write a policy"))
    attempt = f"{request('shop/batch', 'shop/db')} || echo denied >>responses"
    shown = shell.run_on_demo(
        attempt,
        example("guides/policy.md", "Write a policy", 1),
        attempt,
        example("guides/policy.md", "Explain a verdict"),
    )
    assert shell.responses.split() == ["denied", "shop/db", "denied"]
    assert "shop/batch -> shop/db 5432/TCP: DENIED" in shown


def test_troubleshooting_guide_steps_find_and_allow_dropped_flow(shell):
    shown = shell.run_on_demo(
        "cilia status --wait --timeout 1m",
        example("operations/troubleshooting.md", "Debug a drop"),
        request("shop/batch", "shop/catalog-2"),
    )
    assert "DROPPED at egress of shop/batch" in shown
    assert shell.responses.split() == ["shop/catalog-2"]


def test_service_guide_example_creates_traces_drains_and_deletes_service(shell):
    printed = yaml.safe_load(example("guides/services.md", "Create a Service"))
    assert printed == yaml.safe_load((ROOT / "examples/services/catalog.yaml").read_text())
    create = example("guides/services.md", "Create a Service", 1)
    drain, restore = example("guides/services.md", "Drain a backend").splitlines()
    shown = shell.run_on_demo(
        "cilia service delete shop/catalog --wait",  # the demo has created it already
        create,
        example("guides/services.md", "Trace a client"),
        drain,
        *[create.splitlines()[-1]] * 10,
        restore,
        example("guides/services.md", "Inspect and delete"),
        "cilia service list -o name >remaining",
    )
    first, *drained = shell.responses.split()
    assert first in ("shop/catalog-1", "shop/catalog-2")
    assert drained == ["shop/catalog-2"] * 10
    assert "LoadBalancer of shop/frontend, on node3" in shown
    assert "shop/" not in shell.read("remaining")


@pytest.mark.parametrize("announced_by", ["pool", "L2 policy"])
def test_documented_example_exposes_service_to_external_host(shell, announced_by):
    objects = example("guides/external.md", "Example")
    if announced_by == "L2 policy":
        assert "announce: true" in objects
        policy = example("guides/announcements.md", "L2 announcements")
        objects = f"{objects.replace('announce: true', 'announce: false')}---\n{policy}"
    shell.save("public.yaml", objects)
    shown = shell.run_on_demo(example("guides/external.md", "Example", 1))
    assert "80/TCP: ALLOWED" in shown
    assert re.fullmatch(r"shop/frontend-\d\n", shell.responses)


def test_documented_observe_command_shows_the_denied_request_and_its_policies(shell):
    *send, drops, latest = example("guides/hubble.md", "Hubble").splitlines()
    shown = shell.run_on_demo(*send, f"{drops} >drops", f"{latest} >latest")
    assert "no response" in shown
    for expected in ("edge/gateway-2", "DROPPED", "shop/default-deny"):
        assert expected in shell.read("drops")
    assert "shop/db" in shell.read("latest")


def test_documented_dns_commands_list_and_explain_example_lookup(shell):
    listing = example("guides/dns.md", "List learnt names").splitlines()[0].removeprefix("$ ")
    shown = shell.run_on_demo(listing, example("guides/dns.md", "Explain a connection or a query"))
    assert "pay.example.test 198.51.100.10 shop/cart-1" in shown
    assert shown.count("ALLOWED") >= 4
    assert "DENIED" not in shown


def test_envoy_terminates_tls_with_the_stored_secret(shell, monkeypatch):
    monkeypatch.setenv("PATH", str(envoy_path().parent), prepend=":")
    shell.save("tls.yaml", example("guides/secrets.md", "Example"))
    shell.run_on_demo(example("guides/secrets.md", "Example", 1))
    assert shell.responses.endswith("edge/gateway-1\n")


def test_gateway_guide_example_routes_an_external_request_to_the_catalog(shell, monkeypatch):
    monkeypatch.setenv("PATH", str(envoy_path().parent), prepend=":")
    shown = shell.run_on_demo(example("guides/gateway.md", "Example"))
    assert re.fullmatch(r"shop/catalog-\d\n", shell.responses)
    assert "ALLOWED" in shown


def test_egress_gateway_guide_example_names_the_gateway_in_every_tool(shell):
    shell.save("partner.yaml", example("guides/egress-gateway.md", "Example"))
    shown = shell.run(example("guides/egress-gateway.md", "Example", 1))
    assert "bytes from 198.51.100.10" in shell.responses
    assert "via egress gateway node2 as 172.31.0.200" in shown
    assert "sends shop/web through node2 as 172.31.0.200 (standby: node3)" in shown
    assert "partner node2 172.31.0.200 l2 active node1 partner node3 172.31.0.200 l2 standby" in shown


def test_pod_in_documented_example_has_tunnel_mtu_and_is_masqueraded(shell):
    shell.run(example("guides/hosts.md", "Example"))
    assert "mtu 1450 " in shell.responses
    assert "bytes from 198.51.100.10" in shell.responses


def test_documented_host_prerequisite_check_passes_before_installation():
    command = example("guides/hosts.md", "Check a host").splitlines()[0]
    assert complaints(on_host("", *command.removeprefix("cilia node check").split(), "-o", "json")) == []


def test_pod_gets_its_addresses_from_the_ip_pool_that_selects_its_namespace(shell):
    shell.save("green.yaml", example("guides/addresses.md", "Example"))
    shell.run(example("guides/addresses.md", "Example", 1))
    assert " 10.50." in shell.responses
    assert " fd00:50::" in shell.responses


def test_cluster_mesh_guide_example_connects_pods_across_clusters(shell):
    shown = shell.run(example("guides/mesh.md", "Try it"))
    assert "bytes from 10.244." in shell.responses
    assert "5432/TCP: ALLOWED" in shown


def test_cilium_migration_guide_example_converts_helm_values_with_one_difference(shell):
    shown = shell.run(example("guides/migration.md", "Example"))
    assert "0 unsupported, 0 unknown, 1 different" in shown
    values = yaml.safe_load(shell.read("converted.yaml"))
    assert values["agent"]["settings"]["routing"] == "native"
    assert values["bgp"]["enabled"]
