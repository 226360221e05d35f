"""A policy that exceeds a limit keeps the rules that fit, as the real admission checks decide."""

import json

from cilia.client.policy_fitting import find_fit
from cilia.contracts.policies import ApplyPolicies
from cilia.model.policy.language.left_out import LEFT_OUT, read_annotation
from services.operator.findings import policy_warnings
from services.policy.changes.reading import PolicyReader
from services.policy.resolution.parse_cache import ParseCache
from tests.unit.kubernetes.imports.manifests import CNP, manifest
from tests.unit.policy.replica import replica, small_cluster

KEY = f"{CNP}/x/p"


def ports(count, first=1):
    return {"toPorts": [{"ports": [{"port": str(first + 2 * each), "protocol": "TCP"}]} for each in range(count)]}


async def fit(one, **spec):
    """Store the version of a policy that fits, and return its spec and what it leaves out."""

    async def apply(document, *, dry_run=True):
        request = ApplyPolicies(document, dry_run=dry_run, allow_overflow=True)
        return await one.store.apply(PolicyReader(ParseCache()).read(request).rows, request)

    async def forecast(document):
        return (await apply(document)).forecast

    source = manifest("cilium.io/v2", CNP, "x/p", spec={"endpointSelector": {"matchLabels": {"app": "db"}}, **spec})
    stored = one.informer.stored.get(KEY)
    document = (await find_fit(KEY, source, stored.row.document if stored else "", forecast)).documents[0]
    await one.informer.reach((await apply(document, dry_run=False)).revision)
    return json.loads(document)["spec"], read_annotation(document, LEFT_OUT)


async def test_only_rule_that_overflows_policy_map_is_omitted_until_space_is_free():
    etcd, rules = small_cluster(), [ports(30), ports(100, 1000), ports(1, 2000)]
    async with replica(etcd, capacity=50) as one:
        spec, left_out = await fit(one, ingress=rules)
        assert spec["ingress"] == [rules[0], {}, rules[2]]
        assert left_out.startswith("spec.ingress[1] allows nothing; the whole policy is refused: n1 would need")
        assert policy_warnings({KEY: one.informer.stored[KEY].row}) == {KEY: f"is partly enforced: {left_out}"}
        assert await fit(one, ingress=rules) == (spec, left_out)
    async with replica(etcd, capacity=200) as one:
        assert await fit(one, ingress=rules) == (spec | {"ingress": rules}, "")


async def test_deny_rule_that_overflows_policy_map_is_widened_to_shorter_prefixes():
    rules = [{"toCIDR": [f"198.18.{each}.0/24" for each in range(60)]}, ports(1)]
    async with replica(small_cluster(), capacity=30) as one:
        spec, _ = await fit(one, egressDeny=rules, egress=[{"toEntities": ["all"]}])
    assert (spec["egressDeny"], spec["egress"]) == (
        [{"toCIDR": ["198.18.0.0/16"]}, ports(1)],
        [{"toEntities": ["all"]}],
    )


async def test_policy_keeps_all_rules_when_policy_map_is_full_for_other_reasons():
    async with replica(small_cluster(), capacity=1) as one:
        spec, left_out = await fit(one, ingress=[ports(1)])
    assert (spec["ingress"], left_out) == ([ports(1)], "")


async def test_rule_that_makes_policy_exceed_size_limit_is_omitted(monkeypatch):
    monkeypatch.setattr("cilia.manifests.objects.MAX_CHARACTERS", 1000)
    async with replica(small_cluster()) as one:
        spec, left_out = await fit(one, ingress=[ports(40), ports(1)])
    assert spec["ingress"] == [{}, ports(1)]
    assert left_out.endswith("at most 1,000 are allowed")
