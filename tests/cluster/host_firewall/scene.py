"""Machines, policies and traffic checks that the host firewall's tests share."""

import asyncio
import socket
import subprocess
from ipaddress import ip_network

from cilia.cli.localcluster.machine import Machine
from cilia.contracts.host_policy import POLICY_HOSTS, HostState, ListHosts
from laboratory.balancing.control import Services, text_of
from laboratory.dns.servers import inside
from laboratory.policies import Policies
from laboratory.traffic.attempts import reaches_icmp, reaches_tcp, reaches_udp
from laboratory.wait import wait_while

OPEN, CLOSED = 8081, 8082
"""Ports that most tests allow and deny."""
PASS_SECONDS, DROP_SECONDS = 5, 0.2
KIND = "CiliumClusterwideNetworkPolicy"


def host_policy(name="firewall", annotations=None, **spec):
    metadata = {"name": name, "annotations": annotations or {}}
    return {"apiVersion": "cilium.io/v2", "kind": KIND, "metadata": metadata, "spec": {"nodeSelector": {}, **spec}}


def pod_policy(app, **spec):
    return host_policy(app) | {"spec": {"endpointSelector": {"matchLabels": {"app": app}}, **spec}}


def rule(*ports, **peers):
    return {"toPorts": [{"ports": [{"port": str(port), "protocol": "ANY"} for port in ports]}], **peers}


def apps(app):
    return [{"matchLabels": {"app": app}}]


def cidrs(machine):
    return [str(ip_network(each)) for each in machine.addresses]


def at(ipv4, ipv6=""):
    """Return a destination that is known only by its addresses."""
    return Machine(name=ipv4, ipv4=ipv4, ipv6=ipv6, network="")


def run_in(machine, *command):
    return subprocess.check_output(inside(machine, *command), text=True)


DENY_ALL = host_policy(ingress=[{}], egress=[{}])
ONLY_OPEN = host_policy(ingress=[rule(OPEN)], egress=[rule(OPEN)])


class Scene:
    """Three nodes and an external host. Most tests look at ``node``, which is node2."""

    def __init__(self, cluster):
        self.cluster, self.services, self.world = cluster, Services(cluster), cluster.external_host()
        self.nodes = [cluster.host(each.name) for each in cluster.state.nodes]
        self.peer, self.node = self.nodes[0], self.nodes[:2][-1]  # a cluster may have only one

    def pod(self, node, app):
        return self.cluster.pod(node, "shop", f"{app}-{node}", {"app": app})

    def cilia(self, *words, text=""):
        run = Policies(self.cluster).cilia(*words, text=text)
        assert run.returncode == 0, run.stdout + run.stderr
        return run.stdout

    def apply(self, *documents, options=("--wait",)):
        self.cilia("policy", "apply", "-f", "-", "--force", *options, text=text_of(*documents))

    def hosts(self):
        listed = self.services.run(lambda session: session.call(POLICY_HOSTS, ListHosts()))
        return {each.node: each for each in listed.hosts}

    async def wait_for(self, state=HostState.CONFIRMED, *nodes):
        """Wait until some nodes, by default all, are in a state."""

        async def others():
            await asyncio.sleep(0.2)
            hosts = self.hosts()
            names = nodes or [each.name for each in self.nodes]
            return [hosts.get(name, name) for name in names if name not in hosts or hosts[name].state is not state]

        await wait_while(others)


async def wrong_verdicts(allowed=(), denied=()):
    """Try flows in each family, and describe those with another verdict.

    A flow is a client, a server, a port, and optionally ``udp`` or ``icmp``.
    """

    async def attempt(passes, client, address, port, protocol="tcp"):
        seconds = PASS_SECONDS if passes else DROP_SECONDS
        if protocol == "icmp":
            passed = await reaches_icmp(client, address, seconds=seconds)
        else:
            passed = await {"tcp": reaches_tcp, "udp": reaches_udp}[protocol](client, address, port, seconds=seconds)
        return passed != passes and f"{client.name} to {address} {port}/{protocol} {'passed' if passed else 'failed'}"

    attempts = [
        attempt(passes, client, address, *rest)
        for passes, flows in ((True, allowed), (False, denied))
        for client, server, *rest in flows
        for address in server.addresses
    ]
    return [*filter(None, await asyncio.gather(*attempts))]


async def expect(allowed=(), denied=()):
    wrong = await wrong_verdicts(allowed, denied)
    assert not wrong, "\n".join(wrong)


class Connection:
    """Both ends of a TCP connection or a UDP flow. They are closed with the client's machine."""

    def __init__(self, client, address, listener, port=0):
        self._name = f"{client.name} to {address} {listener.type.name}"
        self._client = client.open_socket(listener.type, to=address)
        client.sockets.append(self._client)
        for each in (self._client, listener):
            each.settimeout(PASS_SECONDS)
        self._client.connect((address, port or listener.getsockname()[1]))
        if listener.type is socket.SOCK_STREAM:
            self._server, self._peer = listener.accept()
            client.sockets.append(self._server)
        else:
            self._client.send(b"?")
            self._server, self._peer = listener, listener.recvfrom(1)[1]
        self.source = self._peer[0].removeprefix("::ffff:")

    def __repr__(self):
        return f"{self._name} as {self.source}"

    def works(self, seconds=PASS_SECONDS):
        """Return True if more than an MTU passes each way. The server speaks first."""
        message = bytes(4000)
        try:
            self._server.sendto(message, self._peer)
            _receive(self._client, len(message), seconds)
            self._client.sendall(message)
            _receive(self._server, len(message), seconds)
        except OSError:
            return False
        return True


def _receive(opened, size, seconds):
    opened.settimeout(seconds)
    with opened.makefile("rb") as stream:
        if len(stream.read(size)) != size:
            raise ConnectionResetError


def listen(server, port):
    return [server.listen(port, kind) for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)]


def connect(client, server, listeners, port=0):
    """Return a connection to each listener in each family."""
    return [Connection(client, address, each, port) for address in server.addresses for each in listeners]


def broken(connections):
    return [each for each in connections if not each.works()]
