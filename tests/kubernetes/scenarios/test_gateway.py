"""A Gateway and an Ingress carry traffic while a certificate is renewed and their pods restart."""

import socket
import ssl

import pytest

from laboratory.certificates import secret_manifest, self_signed
from laboratory.kubernetes.gateway_api import definition, gateway, ingress, route
from laboratory.wait import block_until
from tests.kubernetes.scenarios.manifests import manifest, pod, service
from tests.kubernetes.scenarios.namespace import SECONDS, TIMEOUT, Namespace
from tests.kubernetes.scenarios.traffic import ANSWER_SECONDS, fetch, steady_requests

pytestmark = pytest.mark.timeout(1500)

HOST = "shop.example.com"
HTTPS = {"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "web"}]}}


def switch(cluster, state):
    features = (f"--set={name}.enabled={state}" for name in ("gatewayAPI", "ingressController"))
    cluster.cilia("upgrade", "--wait", "--set=gateways.replicas=1", *features)


def renew(namespace):
    items = self_signed(HOST)
    namespace.apply(secret_manifest(f"{namespace.name}/web", items) | {"type": "kubernetes.io/tls"})
    return ssl.PEM_cert_to_DER_cert(items["tls.crt"].decode())


def presented(client, address):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with client.open_socket(socket.SOCK_STREAM, to=address) as plain:
        plain.settimeout(ANSWER_SECONDS)
        plain.connect((address, 443))
        with context.wrap_socket(plain, server_hostname=HOST) as secured:
            return secured.getpeercert(binary_form=True)


def test_no_request_fails_while_a_certificate_is_renewed_and_gateways_restart(cluster, namespace, world):
    present = cluster.kubectl("get", "crd", "-o", "name")
    crds = [
        each
        for each in map(definition, ("GatewayClass", "Gateway", "HTTPRoute"))
        if each["metadata"]["name"] not in present
    ]
    selector = {"matchLabels": {"io.kubernetes.service.namespace": namespace.name}}
    pool = {"blocks": [{"cidr": "172.31.2.0/28"}], "serviceSelector": selector, "announce": True}
    cluster.apply(*crds, manifest("CiliumLoadBalancerIPPool", "gateway-scenario", pool))
    switch(cluster, "true")
    first, edge = renew(namespace), Namespace(cluster, "cilia-gateways")
    namespace.apply(service("web"), gateway(listeners=[*gateway()["spec"]["listeners"], HTTPS]), route(), ingress())
    client, _ = namespace.start(pod("client", "node1"), pod("web", "node2"))
    namespace.kubectl("wait", "--for=condition=Programmed", "gateway/web", TIMEOUT)
    namespace.kubectl("wait", "--for=jsonpath={.status.loadBalancer.ingress}", "ingress/web", TIMEOUT)
    one = namespace.get("gateway", "web")["status"]["addresses"][0]["value"]
    other = namespace.get("ingress", "web")["status"]["loadBalancer"]["ingress"][0]["ip"]
    block_until(lambda: fetch(world, one, 80) == fetch(client, other, 80) == "web", seconds=SECONDS)
    assert presented(client, one) == first
    with steady_requests(world, one, 80) as of_gateway, steady_requests(client, other, 80) as of_ingress:
        second, old = renew(namespace), edge.kubectl("get", "pods", "-o", "name").split()
        block_until(lambda: presented(client, one) == second)
        edge.kubectl("rollout", "restart", "deployment")
        edge.kubectl("wait", "--for=delete", *old, TIMEOUT)
        assert presented(client, one) == second
    assert {*of_gateway, *of_ingress} == {"web"}
    switch(cluster, "false")
    left = ("namespace/cilia-gateways", "endpointslice/cilium-gateway-web.ipv4-0", "ingressclass/cilium")
    block_until(lambda: not namespace.kubectl("get", *left, "--ignore-not-found"), seconds=SECONDS)
    cluster.kubectl("delete", "ciliumloadbalancerippool", "gateway-scenario")
