"""Two namespaces use the shared Ingress gateway, and one wants the other's host."""

import json

import pytest

from cilia.contracts.services import SERVICES
from cilia.model.gateway.parsing.ingress import ALLOWED_NAMESPACES
from laboratory.wait import block_until
from tests.cluster.http.web import serving
from tests.unit.model.gateway.world import SHARED, ingress, make

pytestmark = pytest.mark.cluster

MODE = {"ingress.cilium.io/loadbalancer-mode": "shared"}
FALLBACK = "defaultBackend: {service: {name: app, port: {name: main}}}"


def listed(*objects):
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})


def test_host_of_the_shared_gateway_is_closed_to_another_namespace_until_its_owner_allows_it(site):
    def get(host, path):
        return site.get(host, path, address=site.services.read(SERVICES)[SHARED].balancer_ips[0], seconds=2)

    def blog(host):
        return ingress("blog/i", host, "/login", FALLBACK, annotations=MODE)

    ports = "ports: [{name: main, port: 80, targetPort: 8080}]"
    services = [make("Service", f"{each}/app", f"selector: {{app: web}}, {ports}") for each in ("shop", "blog")]
    objects = listed(*services, blog("b.test"), ingress("shop/i", path="/cart", annotations=MODE))
    with serving(site.cluster.pod("node1", "blog", "web", {"app": "web"})) as seen, site.applied(objects):
        block_until(lambda: get("a.test", "/cart") == 200)
        done = site.attempt("apply", "-f", "-", "--wait", "--timeout", "3s", text=listed(blog("a.test")))
        assert done.returncode == 3
        assert "a.test belongs to the namespace shop" in done.stdout + done.stderr
        assert "a.test belongs to the namespace shop" in site.attempt("status").stdout
        assert "belongs to the namespace shop" in site.attempt("gateway", "explain", "http://a.test/login").stdout
        assert (get("a.test", "/login"), seen) == (404, [])
        assert get("unknown.test", "/") == 200
        site.apply(listed(ingress("shop/i", path="/cart", annotations=MODE | {ALLOWED_NAMESPACES: "blog"})))
        assert (get("a.test", "/login"), len(seen)) == (200, 2)
