"""An HTTP rule with a Secret, with the chart's Envoy, through rolling updates."""

import pytest

from cilia.model.http.files import PROXY_DEVICE
from laboratory.wait import block_until
from tests.cluster.http.web import PUBLIC, assert_filtered, no_failed_request, serving, status
from tests.kubernetes.scenarios.manifests import manifest, pod
from tests.kubernetes.scenarios.namespace import SECONDS, TIMEOUT

pytestmark = pytest.mark.timeout(900)

PORT = 8090
ADMIN = {"path": "/admin", "headerMatches": [{"name": "x-token", "secret": {"name": "token"}}]}


def test_no_request_fails_while_the_agent_and_envoy_are_replaced(cluster, installation, namespace):
    ports = {"ports": [{"port": str(PORT), "protocol": "TCP"}], "rules": {"http": [PUBLIC, ADMIN]}}
    spec = {"endpointSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"toPorts": [ports]}]}
    namespace.apply(manifest("CiliumNetworkPolicy", "http", spec))
    client, web = namespace.start(pod("client", "node1"), pod("web", "node2"))
    with serving(web, PORT):
        block_until(lambda: status(client, web.ipv4, port=PORT, seconds=1) == 200, seconds=SECONDS)
        assert_filtered(client, web.ipv6, PORT)
        assert [node.name for node in cluster.nodes if PROXY_DEVICE in node.run("ip", "-br", "link")] == ["node2"]
        with no_failed_request(client, web, port=PORT, on_one_connection=False):
            namespace.kubectl("create", "secret", "generic", "token", "--from-literal=value=open-sesame")
            cluster.cilia("upgrade", "--wait", f"--set=policySecrets={{{namespace.name}/token}}")
            headers = {"x-token": "open-sesame"}
            block_until(lambda: status(client, web.ipv4, "/admin", port=PORT, headers=headers) == 200, seconds=SECONDS)
            for component in ("proxy", "agent"):
                installation.kubectl("rollout", "restart", f"daemonset/cilia-{component}")
                installation.kubectl("rollout", "status", f"daemonset/cilia-{component}", TIMEOUT)
            block_until(lambda: len(installation.pods("proxy")) == len(cluster.nodes), seconds=SECONDS)
    cluster.cilia("upgrade", "--wait", "--set=policySecrets=null")
