"""A Service with the address of an outside server, under the default settings."""

import pytest

from laboratory.balancing.clients import REFUSED, Target, ask, outcome
from laboratory.balancing.manifests import EXTERNAL_IPS, PORT

pytestmark = pytest.mark.cluster


def test_external_ip_serves_outside_clients_and_captures_nothing_from_pods_and_nodes(site, policies):
    server = site.world.ipv4  # nothing listens there
    site.expose(externalIPs=[*EXTERNAL_IPS, server])
    assert all(ask(site.world, Target(each, PORT)) for each in EXTERNAL_IPS)
    assert [outcome(each, Target(server, PORT)) for each in (site.client, site.node)] == [REFUSED] * 2
    assert "only clients outside the cluster are served" in policies.cilia("status").stdout
    assert "ExternalIP, outside only" in policies.cilia("service", "get", "shop/web").stdout
    traced = policies.cilia("service", "trace", "--from", "shop/client", "--to", f"{server}:{PORT}")
    assert "leaves untranslated" in traced.stdout + traced.stderr
