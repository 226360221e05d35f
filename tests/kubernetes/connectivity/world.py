"""Replaces the public hosts of Cilium's test by a web server and a DNS zone of the cluster."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import yaml

from cilia.cli.localcluster.external_host import ADDRESS, IPV6, PREFIX, PREFIX_IPV6
from cilia.cli.localcluster.namespaces import ip
from laboratory.certificates import secret_manifest
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.kubernetes.daemon import Daemon
from tests.kubernetes.connectivity.images import COREDNS
from tests.kubernetes.upstream.conformance import ADDITIONS

TARGET: Final = "one.two.world.test"
"""It has four labels, because the tests of double wildcards are left out for shorter names."""
OTHER: Final = "other.test"
HOSTS: Final = {TARGET: (ADDRESS, IPV6), OTHER: (ADDRESS + 1, IPV6 + 1)}
CA_NAMESPACE: Final = "world"
FLAGS: Final = {
    "external-target": f"{TARGET}.",
    "external-other-target": f"{OTHER}.",
    "external-ip": ADDRESS,
    "external-other-ip": ADDRESS + 1,
    "external-cidr": "198.51.100.0/24",
    "external-ipv6": IPV6,
    "external-other-ipv6": IPV6 + 1,
    "external-cidrv6": "2001:db8:100::/64",
    "external-target-ipv6-capable": "true",
    "external-target-ca-namespace": CA_NAMESPACE,
    "external-target-ca-name": "authority",
}
SERVER: Final = """
daemon off; master_process off; user root; pid world.nginx; error_log stderr;
events {}
http {
    access_log off;
    server {
        listen [::]:80 ipv6only=off;
        listen [::]:443 ipv6only=off ssl;
        ssl_certificate world.crt;
        ssl_certificate_key world.key;
        return 200 "world";
    }
}
"""


@contextmanager
def serving_world(cluster: KubernetesCluster, directory: Path) -> Iterator[None]:
    """Serve HTTP and HTTPS on both external hosts during the block, and publish their names."""
    world = cluster.layout.external_host
    ipv4, ipv6 = HOSTS[OTHER]
    ip(f"-n {world}", [f"addr replace {ipv4}/{PREFIX} dev eth0", f"addr replace {ipv6}/{PREFIX_IPV6} dev eth0 nodad"])
    certificate = directory / "world.crt"
    if not certificate.exists():
        names = ",".join(f"DNS:{name},IP:{first},IP:{second}" for name, (first, second) in HOSTS.items())
        request = ("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={TARGET}")
        files = ("-keyout", str(directory / "world.key"), "-out", str(certificate))
        cluster.run("openssl", *request, "-addext", f"subjectAltName={names}", *files)
    api_server = cluster.get("configmap", "kube-root-ca.crt")["data"]["ca.crt"].encode()  # the clients call it too
    cluster.apply(secret_manifest(f"{CA_NAMESPACE}/authority", {"ca.crt": certificate.read_bytes() + api_server}))
    _install_dns(cluster)
    (directory / "world.conf").write_text(SERVER)
    server = Daemon(directory, "world")
    server.start(["ip", "netns", "exec", world, "nginx", "-e", "stderr", "-p", str(directory), "-c", "world.conf"])
    try:
        yield
    finally:
        server.kill()


def _install_dns(cluster: KubernetesCluster) -> None:
    """Install the CoreDNS of the upstream specs, which forwards nothing, with the zone ``test``."""
    objects = {each["kind"]: each for each in yaml.safe_load_all(ADDITIONS.read_text())}
    records = "".join(f"{address} {name}\n" for name, addresses in HOSTS.items() for address in addresses)
    objects["ConfigMap"]["data"]["Corefile"] += f"test:53 {{\nhosts /dev/null {{\n{records}}}\n}}\n"
    objects["Deployment"]["spec"]["template"]["spec"]["containers"][0]["image"] = COREDNS
    del objects["CiliumLoadBalancerIPPool"]
    cluster.apply(*objects.values())
    cluster.kubectl("-n", "kube-system", "rollout", "status", "deployment/coredns", "--timeout=5m")
