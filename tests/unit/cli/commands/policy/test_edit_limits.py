"""``policy edit`` accepts a stored policy that exceeds today's admission limits."""

import json

from cilia.contracts.inspection import IdlePolicies
from cilia.contracts.policies import ChangeAction
from cilia.contracts.tables import POLICIES, PolicyObject
from tests.unit.cli.commands.samples import changed

KEY = "CiliumNetworkPolicy/shop/big"


def store(cluster, *, ports):
    rule = {"toPorts": [{"ports": [{"port": str(1000 + number)} for number in range(ports)]}]}
    metadata = {"name": "big", "namespace": "shop"}
    head = {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": metadata}
    document = json.dumps(head | {"spec": {"endpointSelector": {}, "ingress": [rule]}})
    cluster.tables = {POLICIES.name: {KEY: PolicyObject("CiliumNetworkPolicy", "shop", "big", document, applied_ns=1)}}
    cluster.answers["request.policy.apply"] = changed((KEY, ChangeAction.CHANGED))
    cluster.answers["request.policy.idle"] = IdlePolicies({})


def test_policy_edit_may_exceed_admission_limits_only_if_stored_policy_does(cluster, monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setenv("KUBE_EDITOR", "sed -i '/1000/{p;s/1000/2000/}'")
    store(cluster, ports=40)
    assert "has 41 ports; at most 40 are allowed" in cluster.run("policy", "edit", "shop/big").err
    store(cluster, ports=41)
    assert cluster.run("policy", "edit", "shop/big").code == 0
    (request,) = cluster.messages("request.policy.apply")
    assert '"2000"' in request.text
