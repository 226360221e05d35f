"""A client pod, a DNS server behind a Service, and an external host with many addresses."""

import socket
import struct
import subprocess
from contextlib import ExitStack
from ipaddress import ip_network

from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.services import SERVICES
from laboratory.balancing.control import Services
from laboratory.dns.manifests import SERVER_LABELS, SERVER_NAMESPACE
from laboratory.dns.servers import coredns, dnsmasq, inside
from laboratory.policies import Policies
from laboratory.wait import PATIENCE_SECONDS

NETWORKS = {4: ip_network("198.18.0.0/15"), 6: ip_network("2001:db8:a::/64")}
SEARCH = "default.svc.cluster.local svc.cluster.local cluster.local"
TOTAL_RETRANSMISSIONS = slice(100, 104)  # in struct tcp_info


def address(number, version=4):
    return str(NETWORKS[version][number])


def name_of(text):
    """Return the name that dnsmasq makes up for an address of NETWORKS."""
    return f"ip-{text.replace('.', '-').replace(':', '-')}.any.test"


class Site(ExitStack):
    def __init__(self, cluster, directory, server_node="node2"):
        super().__init__()
        self.cluster, self.directory, self.policies = cluster, directory, Policies(cluster)
        self.client = cluster.pod("node1", "default", "client", {"app": "client"})
        self.server = cluster.pod(server_node, SERVER_NAMESPACE, "dns", SERVER_LABELS)
        self.world, self.log = cluster.external_host(), directory / "server.log"
        self.callback(self.world.close)
        self.listeners = {port: self.world.listen(port) for port in (80, 443)}
        for network, gateway in zip(NETWORKS.values(), self.world.addresses, strict=True):
            ip(f"-n {cluster.layout.hub}", [f"route replace {network} via {gateway}"])
            ip(f"-n {self.world.network}", [f"route replace local {network} dev lo"])
        services = Services(cluster)
        self.callback(services.delete_all)
        ports = [{"name": each.lower(), "protocol": each, "port": 53} for each in ("UDP", "TCP")]
        spec = {"selector": SERVER_LABELS, "ports": ports, "ipFamilyPolicy": "RequireDualStack"}
        metadata = {"name": "kube-dns", "namespace": SERVER_NAMESPACE}
        services.apply({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
        (service,) = services.read(SERVICES).values()
        self.resolvers = dict(zip((4, 6), service.cluster_ips, strict=True))

    def serve(self, program="dnsmasq", hosts=None, aliases=None, *, ttl=30, on=None, extra=()):
        """Start a DNS server for names with their addresses, and for aliases with their targets."""
        pairs = [(name, each) for name, addresses in (hosts or {}).items() for each in addresses]
        file, aliases = self.directory / "records", (aliases or {}).items()
        if program == "dnsmasq":
            file.write_text("".join(f"{each} {name}\n" for name, each in pairs))
            options = [f"--addn-hosts={file}", f"--local-ttl={ttl}", "--address=/#/", "--edns-packet-max=4096"]
            options += [f"--synth-domain=any.test,{network},ip-" for network in NETWORKS.values()]
            options += [f"--cname={name},{target}" for name, target in aliases] + ["--log-queries"] * bool(hosts)
            # Otherwise dnsmasq refuses TCP from a device without addresses, such as a pod's link.
            options += ["--bind-interfaces"] if on else []
            self.enter_context(dnsmasq(on or self.server, self.log, *options))
            return
        lines = [f"$TTL {ttl}", "test. IN SOA ns.test. admin.test. 1 60 60 60 60", *extra]
        lines += [f"{name}. IN {'AAAA' if ':' in each else 'A'} {each}" for name, each in pairs]
        file.write_text("\n".join([*lines, *(f"{name}. IN CNAME {target}." for name, target in aliases), ""]))
        plugins = f"file {file} test", "log", "template ANY ANY local {", "rcode NXDOMAIN", "}"
        self.enter_context(coredns(on or self.server, self.log, *plugins))

    def run(self, command, version=4, pod=None):
        """Run a program in a pod, with the resolv.conf of Kubernetes and a single attempt."""
        file = self.directory / "resolv.conf"
        file.write_text(
            f"nameserver {self.resolvers[version]}\nsearch {SEARCH}\noptions ndots:5 attempts:1 timeout:30\n"
        )
        script = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
        return subprocess.check_output(inside(pod or self.client, "sh", "-c", script, file, *command), text=True)

    def resolve(self, resolver, name, version=4, pod=None):
        words = self.run([each.replace("NAME", name) for each in resolver], version, pod).split()
        return {word for word in words if not word.endswith(".")}

    def open_resolver(self, version=4, pod=None):
        """Return a function that looks up a name in one datagram; it gives the last address."""
        udp = self.enter_context((pod or self.client).open_socket(socket.SOCK_DGRAM, to=self.resolvers[version]))
        udp.settimeout(PATIENCE_SECONDS)
        udp.connect((self.resolvers[version], 53))
        family, kind, size = (socket.AF_INET, 1, 4) if version == 4 else (socket.AF_INET6, 28, 16)

        def look_up(name):
            labels = b"".join(bytes([len(label)]) + label for label in name.encode().split(b"."))
            udp.send(struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + labels + struct.pack("!xHH", kind, 1))
            answer = udp.recv(2048)
            return socket.inet_ntop(family, answer[-size:]) if answer[7] else None

        return look_up

    def connect(self, target, port=443, pod=None, seconds=PATIENCE_SECONDS):
        """Return both ends of a connection whose first SYN got through."""
        with ExitStack() as failure:
            near = failure.enter_context((pod or self.client).open_socket(socket.SOCK_STREAM, to=target))
            near.settimeout(seconds)
            near.connect((target, port))
            assert not any(near.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)[TOTAL_RETRANSMISSIONS]), target
            self.listeners[port].settimeout(PATIENCE_SECONDS)
            far, _ = self.listeners[port].accept()
            failure.pop_all()
        return near, far

    def reaches(self, target, port=443, pod=None, seconds=PATIENCE_SECONDS):
        try:
            near, far = self.connect(target, port, pod, seconds)
        except TimeoutError:
            return False
        far.close()
        near.close()
        return True

    def is_blocked(self, target, port=443, pod=None):
        return not self.reaches(target, port, pod, seconds=0.3)
