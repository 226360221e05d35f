"""Pods, a partner's server and the checks that the egress gateway's tests share."""

import json
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from ipaddress import ip_address
from itertools import cycle

from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.egress import EGRESS, AskEgress, EgressStatus
from laboratory.balancing.clients import SILENCE_SECONDS, ClientPath, Target, distinct_flow
from laboratory.balancing.control import text_of
from laboratory.balancing.manifests import PROTOCOLS, TARGET_PORT
from laboratory.balancing.segment import Segment
from laboratory.balancing.site import Site
from laboratory.egress.client_log import ClientLog
from laboratory.egress.gateways import wait_for_gateways
from laboratory.egress.manifests import EGRESS_IPS, GATEWAYS, KIND, OTHER_IPS, egress_policy, on_nodes
from laboratory.policies import Policies
from laboratory.wait import block_until
from tests.cluster.host_firewall.scene import PASS_SECONDS, Connection, run_in

HELD_PORT = 8090
_OFFSETS = cycle(range(1, 200))


class Scene(Site):
    """A site whose pods are all in the namespace that the usual policy selects.

    With the usual gateways, ``web`` has a pod on an ordinary node, the gateway and the standby.

    Attributes:
        partner: A server on the external host. Each test has other addresses, so that packets and
            cached path MTUs of earlier tests do not count.
        log: The partner's clients.
    """

    def __init__(self, cluster):
        super().__init__(cluster)
        self.undo, self.segment = ExitStack(), Segment(self, networks=())
        self.hosts = {each.name: cluster.host(each.name) for each in cluster.state.nodes}
        for host in self.hosts.values():
            run_in(host, "sysctl", "-q", "net.ipv4.conf.all.rp_filter=1")
        ip(f"-n {cluster.layout.hub}", [f"neigh flush to {each}" for each in EGRESS_IPS + OTHER_IPS])
        self.partner = self.add_server()
        self.log = ClientLog(cluster.layout, self.partner)
        self.backends.serve(self.world)
        self._listener = self.world.listen(HELD_PORT)

    def close(self):
        with self.undo:
            for machine in (*self.cluster.pods, self.world):
                machine.close()
            super().close()
        if names := self.services.read(EGRESS):
            self.delete(*names)
        self.services.delete_all()

    def add_server(self):
        """Give the external host another pair of addresses."""
        offset = next(_OFFSETS)
        ipv4, ipv6 = (str(ip_address(each) + offset) for each in self.world.addresses)
        self.add_addresses(self.world, (ipv4, ipv6))
        return replace(self.world, ipv4=ipv4, ipv6=ipv6)

    def add_addresses(self, machine, addresses):
        """Add addresses to eth0 until the test ends. The machine does not choose them as source."""
        ipv4, ipv6 = f"{addresses[0]}/32 dev eth0", f"{addresses[1]}/128 dev eth0"
        ip(f"-n {machine.network}", [f"addr add {ipv4}", f"addr add {ipv6} nodad preferred_lft 0"])
        self.undo.callback(ip, f"-n {machine.network}", [f"addr del {ipv4}", f"addr del {ipv6}"])

    def own(self, node):
        return self.hosts[node].addresses

    def apply(self, *documents, gateways=GATEWAYS):
        self.cilia("apply", "-f", "-", "--wait", text=text_of(*documents))
        if gateways:
            self.wait_for(*gateways)

    def apply_list(self):
        """Apply a policy with an entry for each gateway, and wait until both respond to node1."""
        self.apply(egress_policy(egressGateways=[on_nodes(each) for each in GATEWAYS]), gateways=())

        def list_responding():
            used = self.cluster.agent_call("node1", "egress", AskEgress(), EgressStatus).used.values()
            return {name for each in used for name in each.responding}

        block_until(lambda: list_responding() == {*GATEWAYS}, poll_seconds=0.1)

    def delete(self, *names):
        self.cilia("delete", "--wait", *(f"{KIND}//{name}" for name in names))

    def wait_for(self, *gateways):
        """Wait until all nodes use the first gateway, and the others stand by."""
        for node in self.hosts:
            wait_for_gateways(self.cluster, *gateways, node=node)

    def cilia(self, *words, text=""):
        run = Policies(self.cluster).cilia(*words, text=text)
        assert run.returncode == 0, run.stdout + run.stderr
        return run.stdout

    def show(self, *words):
        return json.loads(self.cilia(*words, "-o", "json"))

    def wait_for_output(self, command, *expected):
        """Repeat a command until its output has all of some texts."""
        outputs = []

        def has_all():
            run = Policies(self.cluster).cilia(*command.split())
            outputs.append(" ".join((run.stdout + run.stderr).split()))
            return all(each in outputs[-1] for each in expected)

        try:
            block_until(has_all, seconds=30, poll_seconds=0.5)
        finally:
            print(command, *outputs[-1:])

    @contextmanager
    def drained(self, node):
        self.cilia("node", "drain", node)
        try:
            yield
        finally:
            self.cilia("node", "undrain", node)

    def expect(self, addresses, *pods, server=None, size=1):
        """Check the source of new TCP and UDP flows in each family, by default from every node."""
        ways = [ClientPath(pod, target) for pod in pods or self.web for target in targets(server or self.partner)]
        wrong = [
            f"{way}: {seen}" for way in ways if (seen := source_of(way, size=size)) != addresses[way.target.is_ipv6]
        ]
        assert not wrong, "\n".join((f"expected {addresses}", *wrong))

    def expect_dropped(self, *pods):
        for pod in pods:
            for target in targets(self.partner):
                seen = source_of(ClientPath(pod, target), seconds=SILENCE_SECONDS)
                assert isinstance(seen, OSError), f"{pod.name} reached {target} as {seen}"

    def expect_log(self, *pairs):
        """Check that the partner has seen packets from exactly these addresses."""
        seen = self.log.read()
        assert seen == {address for pair in pairs for address in pair}, f"the partner saw {sorted(seen)}"

    def hold(self, count=2, pod=None):
        """Open idle TCP connections to the partner, in alternating families."""
        addresses = self.partner.addresses * (count // 2)
        return [Connection(pod or self.client, address, self._listener) for address in addresses]


def targets(server, protocols=PROTOCOLS):
    return [Target(address, TARGET_PORT, protocol) for address in server.addresses for protocol in protocols]


def source_of(way, *, size=1, seconds=PASS_SECONDS):
    """Return the client address that the server sees on a new flow, or the error."""
    try:
        with closing(distinct_flow(way, seconds=seconds)) as flow:
            return flow.ask(size).source
    except OSError as error:
        return error


def expect_alive(connections):
    """Exchange data on each connection. The server speaks first."""
    for number, each in enumerate(connections):
        assert each.works(), f"connection {number} is broken: {each}"
