"""The Compose test step that enforces an HTTP rule with the image's Envoy."""

from laboratory.wait import block_until
from tests.compose.application import shell
from tests.compose.names import fetches

POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: http, namespace: blog}
spec:
  endpointSelector: {matchLabels: {app: web}}
  egress:
    - toPorts: [{ports: [{port: "80", protocol: TCP}], rules: {http: [{path: /}]}}]
"""


def enforce_http_rule(cluster):
    """an HTTP rule holds while the agent is down, also after a restart of Envoy's container"""
    (api,) = (each["ipv4"] for each in cluster.json("endpoint", "list", "-A") if each["name"] == "blog-api-1")
    cluster.cilia("apply", "-f", "-", "--wait", text=POLICY)
    cluster.compose("kill", "agent1")
    assert fetches(cluster, "blog-web-1", f"http://{api}/")
    shell(cluster, "docker restart cilia-proxy1-1")
    block_until(lambda: fetches(cluster, "blog-web-1", f"http://{api}/"))
    assert "403" in cluster.engine.attempt("docker", "exec", "blog-web-1", "wget", "-qO-", f"http://{api}/a").stderr
    cluster.up("--no-deps", "agent1")
    cluster.cilia("policy", "delete", "blog/http", "--wait")
