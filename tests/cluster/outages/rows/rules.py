"""DNS rules, HTTP and TLS rules, secrets, and service names."""

import json
import signal
import ssl
from contextlib import contextmanager
from pathlib import Path

from cilia.cli.localcluster.namespaces import ip
from cilia.model.http.files import proxy_directory
from laboratory.certificates import secret_manifest, self_signed
from laboratory.dns.servers import dnsmasq
from tests.cluster.helper_processes import dns_supervisor, envoy_in, frozen_processes, proxy_supervisor, send_signal
from tests.cluster.http.web import PUBLIC, connect, policy, serving
from tests.cluster.lookups import look_up
from tests.cluster.outages.probes import SECONDS, dns_rule, dns_rule_over_tcp, http_rule, service_name
from tests.cluster.outages.row import Row, misconfigured

TLS_NAME, TLS_PORT, SECRET = "api.test", 8443, "shop/api-tls"
CERTIFICATE = self_signed(TLS_NAME)


def dns_processes(deployment):
    supervisor = dns_supervisor(deployment.cluster, "node1")
    return [supervisor, *map(int, Path(f"/proc/{supervisor}/task/{supervisor}/children").read_text().split())]


def dns_workers(deployment):
    return dns_processes(deployment)[1:]


def envoy(deployment):
    return [envoy_in(proxy_directory(deployment.cluster.layout.node_state("node2")))]


def proxy_processes(deployment):
    return [proxy_supervisor(deployment.cluster, "node2"), *envoy(deployment)]


def stopped(find):
    return lambda deployment: frozen_processes(*find(deployment))


def killed(find):
    @contextmanager
    def fault(deployment):
        send_signal(find(deployment), signal.SIGKILL)
        yield

    return fault


@contextmanager
def without_dns_answers(machine):
    ip(f"-n {machine.network}", ["rule add sport 53 blackhole"])
    try:
        yield
    finally:
        ip(f"-n {machine.network}", ["rule del sport 53 blackhole"])


@contextmanager
def with_upstream(deployment):
    world = deployment.site.world
    with (
        dnsmasq(world, deployment.cluster.layout.log("upstream"), f"--address=/test/{world.ipv4}"),
        misconfigured("agent/node1", {"names-upstreams": world.ipv4})(deployment),
        misconfigured("agent/node2", {"names-upstreams": world.ipv4})(deployment),
    ):
        yield


def external_name(deployment):
    return look_up(deployment.site.client, "outside.test", seconds=SECONDS)


def set_secret(deployment, items):
    words = ("apply", "-f", "-") if items else ("delete", SECRET)
    run = deployment.cilia("secret", *words, text=json.dumps(secret_manifest(SECRET, items)))
    assert run.returncode == 0, run.stderr


@contextmanager
def with_tls(deployment):
    set_secret(deployment, CERTIFICATE)
    spec, tls = {"endpointSelector": {"matchLabels": {"app": "api"}}}, {"secret": {"name": "api-tls"}}
    deployment.policies.apply(policy("ingress", PUBLIC, name="tls", port=TLS_PORT, spec=spec, terminatingTLS=tls))
    with serving(deployment.api, TLS_PORT):
        yield
    deployment.policies.delete("shop/tls")


def secret_with(items):
    @contextmanager
    def fault(deployment):
        set_secret(deployment, items)
        yield
        set_secret(deployment, CERTIFICATE)

    return fault


def tls_rule(deployment):
    context = ssl.create_default_context(cadata=CERTIFICATE["tls.crt"].decode())
    with connect(deployment.site.client, deployment.api.ipv4, TLS_PORT) as connection:
        connection.sock = context.wrap_socket(connection.sock, server_hostname=TLS_NAME)
        return connection.status(headers={"Host": TLS_NAME}) == 200


DNS = (dns_rule, dns_rule_over_tcp, service_name)
ROWS = (
    Row("dns", "frozen cilia-dns", stopped(dns_processes), "cilia-dns .* does not respond", DNS, must_report=True),
    Row("dns", "frozen workers", stopped(dns_workers), "cilia-dns", DNS, must_work=True),
    Row("dns", "dead cilia-dns", killed(dns_processes), "cilia-dns", DNS, must_work=True),
    Row(
        "dns",
        "silent server",
        lambda each: without_dns_answers(each.dns_server),
        "DNS server .* does not answer",
        [dns_rule],
        must_report=True,
    ),
    Row(
        "dns",
        "silent upstream",
        lambda each: without_dns_answers(each.site.world),
        "no upstream DNS server responds",
        [external_name],
        must_report=True,
        setup=with_upstream,
    ),
    Row("http", "frozen Envoy", stopped(envoy), "Envoy", [http_rule]),
    Row("http", "dead Envoy", killed(envoy), "Envoy", [http_rule], must_work=True),
    Row("http", "frozen cilia-proxy", stopped(proxy_processes), "cilia-proxy does not respond", [http_rule]),
    *(
        Row("secrets", name, secret_with(items), f"{SECRET} .*{name}", [tls_rule], must_report=True, setup=with_tls)
        for name, items in (("missing", {}), ("expired", self_signed(TLS_NAME, days=-1)), ("no item", {"a": b"b"}))
    ),
)
