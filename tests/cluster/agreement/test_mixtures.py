"""Each seed gives Services, policies, requests, and a policy change under open connections.

``AGREEMENT_SEEDS="20 21"`` selects other seeds. The cluster encrypts for odd seeds.
"""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import product
from random import Random

import pytest

from cilia.contracts.services import SERVICES
from laboratory.balancing.control import text_of
from laboratory.pool import Configuration, start_cluster
from laboratory.programs.envoy import envoy_path
from laboratory.wait import block_until
from tests.cluster.agreement import draw
from tests.cluster.agreement.draw import DNS, HOST_PORT, HTTP, NAME, NODE_PORT, OTHER_NAME, REDIRECTED, TLS
from tests.cluster.agreement.site import Probe, Site

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
SEEDS = sorted(map(int, os.environ.get("AGREEMENT_SEEDS", "").split() or range(8)), key=lambda seed: seed % 2)
APPLY = ("policy", "apply", "--allow-unenforced", "--wait", "--timeout=60", "-f", "-")


@pytest.fixture(scope="module")
def cluster():
    configuration = Configuration(nodes=2, external_host=True, agent_settings=(("proxy-envoy", str(envoy_path())),))
    started = start_cluster(f"agree-{os.getpid()}", configuration)
    yield started
    started.down()


@pytest.fixture(scope="module")
def site(cluster, tmp_path_factory):
    cluster.restart("service/loadbalancer-1", settings={"redirect-networks": f"{REDIRECTED}/32"})
    with Site(cluster) as opened:
        opened.start(tmp_path_factory.mktemp("site"))
        yield opened


@pytest.mark.parametrize("seed", SEEDS)
def test_explain_trace_and_diff_agree_with_real_connections(site, seed):
    pick, outside = Random(seed), site.outside.ipv4
    if seed % 2:
        site.change("encrypt", "enable")
    services, (before, after) = draw.draw_services(pick, outside), (draw.draw_policies(pick, outside) for _ in "ab")
    print(text_of(*services, *before), "changed to", text_of(*after), sep="\n")
    site.services.apply(*services)
    with ThreadPoolExecutor(3) as threads, ExitStack() as stack:
        if audited := pick.choice(("", "", "shop/near", "shop/stable")):
            site.change("endpoint", "audit", audited, "on")
            stack.callback(site.change, "endpoint", "audit", audited, "off")
        site.change(*APPLY, text=text_of(*before))
        site.look_up()
        probes = [
            each._replace(path=pick.choice(("/public", "/admin")), name=pick.choice((NAME, OTHER_NAME)))
            for each in pick.sample(direct_probes(site), 6)
        ]
        frontends = frontend_probes(site)
        probes += pick.sample([each for each in frontends if each.client != "outside"], 6)
        probes += (each for each in frontends if each.client == "outside")
        wrong = [text for found in threads.map(lambda each: [*check_request(site, each)], probes) for text in found]
        wrong += check_change(site, text_of(*after))
    assert not wrong, "\n".join(wrong)


def direct_probes(site):
    servers = [*product(("canary", "stable", "outside"), (HTTP, TLS)), ("dns", DNS)]
    return [Probe(client, site.machines[name].ipv4, port) for client in ("near", "far") for name, port in servers]


def frontend_probes(site):
    web = site.services.read(SERVICES)["shop/web"]
    node1, node2 = (site.cluster.host(each).ipv4 for each in ("node1", "node2"))
    public = (web.balancer_ips[0], 80), (node1, NODE_PORT), (node2, HOST_PORT)
    return [
        *(Probe(client, address, 80) for client in ("near", "cache", "far") for address in web.cluster_ips),
        *(Probe(client, REDIRECTED, HTTP) for client in ("near", "cache")),
        *(Probe(client, *frontend) for client in ("near", "outside") for frontend in public),
        Probe("canary", web.cluster_ips[0], 80),
        Probe("cache", web.cluster_ips[0], 81),
    ]


def check_request(site, probe):
    """Yield the differences between a request's fate and the commands' predictions."""
    client = site.outside.ipv4 if probe.client == "outside" else f"shop/{probe.client}"
    said = site.ask("policy", "explain", client, probe.address, *probe.options)
    names = {address: name for name, machine in site.machines.items() for address in machine.addresses}
    backends = said["backends"] or [{"address": probe.address, "allowed": said["allowed"]}]
    possible = {names.get(each["address"], "outside") if each["allowed"] else None for each in backends}
    with ExitStack() as stack:
        server = site.request(site.connect(stack, probe, said["allowed"]), probe, said["allowed"])
    print(probe, "reached", server, said["egress"]["blocked_by"])
    if server not in possible:
        yield f"{probe} reached {server}, but explain says {said}"
    if probe.port in (80, NODE_PORT, HOST_PORT):
        to = f"[{probe.address}]:{probe.port}"
        entrance = ("--node", "node2") if (probe.client, probe.port) == ("outside", 80) else ()
        trace = site.ask("service", "trace", "--from", client, "--to", to, *entrance)
        chosen = [each for each in trace["backends"] if each["chance"]]
        possible = {
            names[each["address"]] if each["is_hairpin"] or each["policy"]["allowed"] else None for each in chosen
        }
        if server not in (possible or {None}):
            yield f"{probe} reached {server}, but trace says {trace}"


def check_change(site, text):
    """Yield the open connections whose fate differs from the diff. Their request stays allowed."""

    def key_of(probe):
        server = next((f"shop/{name}" for name, pod in site.pods.items() if pod.ipv4 == probe.address), probe.address)
        return f"shop/{probe.client}", server, probe.port

    def recorded():
        flows = (each for each in site.ask("flows") if each["protocol"] == "TCP")
        ends = ((each["source"], each["destination"], each["port"]) for each in flows)
        return {(one.get("workload"), other.get("workload") or other.get("address"), port) for one, other, port in ends}

    def open_and_use(probe):
        opened = site.connect(stack, probe, probe.port == DNS)  # every drawn policy allows that query
        return probe, site.request(opened, probe, True) and opened

    with ThreadPoolExecutor(16) as threads, ExitStack() as stack:
        held = {probe: opened for probe, opened in threads.map(open_and_use, direct_probes(site)) if opened}
        assert held
        block_until(lambda: {*map(key_of, held)} <= recorded())
        diff = site.ask("policy", "diff", "-f", "-", text=text)
        cut = {
            (each["source"], each["destination"], each["port"]): each["reset_reason"] or "denied"
            for each in (*diff["reset"], *(() if diff["is_audited"] else diff["newly_denied"]))
            if each["protocol"] == "TCP" and not (each["request"] or each["query"])
        }
        if cut and "the change would" not in str(site.ask(*APPLY, "--dry-run=server", text=text)["warnings"]):
            yield f"the dry run does not warn about {cut}"
        site.change(*APPLY, text=text)
        servers = threads.map(lambda probe: site.request(held[probe], probe, key_of(probe) not in cut), held)
        for key, server in zip(map(key_of, held), servers, strict=True):
            print("open connection", key, "reached", server, cut.get(key, ""))
            if bool(server) == (key in cut):
                yield f"the open connection {key} reached {server}, but diff says {cut.get(key, 'nothing')}"
