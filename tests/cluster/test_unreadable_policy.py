"""A stored policy that this version cannot read keeps its pod isolated, on real traffic."""

import json
import subprocess

import msgspec
import pytest

from cilia.contracts.keys import Keys
from cilia.contracts.tables import PolicyObject
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_until
from tests.cluster.convergence import etcdctl, read_etcd

pytestmark = pytest.mark.cluster

POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress: [{fromEndpoints: [{matchLabels: {app: client}}]}]
"""


async def test_stored_policy_with_unknown_field_keeps_pod_isolated_and_is_reported(cluster, policies):
    web, client, other = (cluster.pod("node1", "shop", app, {"app": app}) for app in ("web", "client", "other"))

    async def reached():
        return [await reaches_tcp(each, web.ipv4, 80, seconds=0.9) for each in (client, other)]

    async def is_closed():
        return await reached() == [False, False]

    async with echoing([web], tcp=(80,)):
        applied = policies.cilia("policy", "apply", "--wait", "-f", "-", text=POLICY + "  egress:\n")
        assert "spec.egress has no value (null)" in applied.stderr
        assert await reached() == [True, False]

        (record,) = await read_etcd(cluster, Keys(cluster.layout.name).policies)
        row = msgspec.json.decode(record.value, type=PolicyObject)
        document = json.loads(row.document)
        document["spec"]["ofALaterVersion"] = True
        value = msgspec.json.encode(msgspec.structs.replace(row, document=json.dumps(document)))
        subprocess.run([*etcdctl(cluster), "put", record.key, value], check=True, capture_output=True)
        await wait_until(is_closed)

        assert "1 unreadable" in policies.cilia("status").stdout
        unused = policies.cilia("policy", "unused")
        assert unused.returncode in (0, 1)
        assert "ofALaterVersion" in unused.stderr

        subprocess.run([*etcdctl(cluster), "put", record.key, "damaged"], check=True, capture_output=True)
        await wait_until(lambda: record.key in policies.cilia("status").stdout)
        assert await is_closed()
        assert policies.cilia("policy", "get", "shop/web").returncode == 0

        policies.apply(POLICY)
        assert await reached() == [True, False]
