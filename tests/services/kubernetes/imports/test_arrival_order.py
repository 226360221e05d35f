"""Objects that are applied together may arrive in any order."""

import pytest

from laboratory.wait import wait_until
from services.kubernetes.imports import batch_queue
from tests.services.kubernetes.imports.rig import Rig
from tests.unit.kubernetes.imports.manifests import balancer, cnp, pool

DNS = {"toEntities": ["all"], "toPorts": [{"ports": [{"port": "53"}], "rules": {"dns": [{"matchPattern": "*"}]}}]}


async def test_only_persistent_import_error_creates_kubernetes_event(rig: Rig) -> None:
    async with rig.watcher():
        await rig.settle()  # adds a disabled pool: without any pool, there is no NoAddress
        rig.api.apply(
            balancer("fixed", 1, loadBalancerIP="203.0.113.9"),
            balancer("any", 2),
            balancer("deleted", 3, loadBalancerIP="198.51.100.1"),
            cnp(egress=[{"toFQDNs": [{"matchName": "a.test"}]}]),
        )
        await wait_until(lambda: all(map(rig.row, ("fixed", "any", "deleted"))))
        assert "without a DNS rule" in (await rig.wait_reason("Valid", "Accepted"))["message"]

        rig.api.delete("Service", "shop/deleted")
        rig.api.apply(pool(), cnp("dns", egress=[DNS]), balancer("lasting", 4, loadBalancerIP="198.51.100.2"))
        assert "is not in any pool" in await rig.wait_event("lasting", "Refused")
        assert {name: rig.events(name) for name in ("fixed", "any", "deleted", "db") if rig.events(name)} == {}
        assert (rig.ingress("fixed"), rig.ingress("any")) == (["203.0.113.9"], ["203.0.113.1"])
        assert rig.conditions()["Valid"]["message"] == "accepted"


async def test_new_lb_ip_pool_triggers_immediate_retry_of_rejected_service(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch_queue, "FIRST_BACKOFF_SECONDS", 3600)
    monkeypatch.setattr(batch_queue, "MAX_BACKOFF_SECONDS", 3600)
    rig.api.apply(balancer(loadBalancerIP="203.0.113.9"))
    async with rig.watcher():
        await rig.wait_row(balancer_ips=())
        await rig.settle()
        rig.api.apply(pool())
        assert await wait_until(rig.ingress) == ["203.0.113.9"]
