"""Gateways, routes and policies in the shapes that three public Cilium clusters use carry traffic.

tests/unit/migration/test_gateways.py runs ``cilia migrate check`` on the same files.
"""

import json
import ssl
from contextlib import contextmanager
from pathlib import Path

import pytest

from cilia.contracts.services import SERVICES
from laboratory.certificates import secret_manifest, self_signed
from tests.cluster.http.web import connect, serving, status

pytestmark = pytest.mark.cluster


@pytest.fixture
def migrated(site, tmp_path):
    """Apply a cluster's objects. Yields its backend, and a function that sends an HTTPS request."""
    of_gateway, of_backend = self_signed("*.example.com"), self_signed("storage.example.com", "admin.example.net")
    (tmp_path / "backend.pem").write_bytes(b"".join(of_backend.values()))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "backend.pem")
    site.cilia("secret", "apply", "-f", "-", "--wait", text=json.dumps(secret_manifest("doors/wildcard", of_gateway)))

    def get(gateway, host, path="/", *, port=443, passes_through=False):
        address = site.services.read(SERVICES)[f"doors/cilium-gateway-{gateway}"].balancer_ips[0]
        trust = ssl.create_default_context(cadata=(of_backend if passes_through else of_gateway)["tls.crt"].decode())
        with connect(site.world, address, port) as connection:
            connection.sock = trust.wrap_socket(connection.sock, server_hostname=host)
            return connection.status(path, headers={"Host": f"{host}:{port}"})

    @contextmanager
    def run(name):
        pod = site.cluster.pod("node1", name, "app", {"app": "app"})
        objects = (Path(__file__).with_name("migrated") / f"{name}.yaml").read_text()
        with serving(pod), serving(pod, 8443, tls):
            assert status(site.web, pod.addresses[0]) == 200
            with site.applied(objects):
                yield pod, get

    return run


def test_public_private_and_passthrough_gateways_expose_only_their_own_routes(site, migrated):
    with migrated("homelab") as (pod, get):
        assert [get("public", "deploy.example.com", path) for path in ("/hook", "/")] == [200, 404]
        assert get("private", "deploy.example.com") == 200
        assert status(site.world, "172.31.201.12", port=1883) == 200
        assert get("appliances", "storage.example.com", passes_through=True) == 200
        assert status(site.web, pod.addresses[0], seconds=1) == "dropped"


def test_gateway_of_another_class_passes_a_cluster_wide_policy_for_the_entity_ingress(site, migrated):
    with migrated("platform") as (pod, get):
        assert [get("staff", f"{name}.example.com") for name in ("graphs", "other")] == [200, 404]
        assert status(site.web, pod.addresses[0], seconds=1) == "dropped"


def test_one_gateway_terminates_and_passes_tls_for_a_labelled_namespace(migrated):
    with migrated("ports") as (_, get):
        assert get("single", "photos.example.com", port=9443) == 200
        assert get("single", "admin.example.net", port=4100, passes_through=True) == 200
