"""Tests ``toServices`` rules across the policy and identity components, with objects in etcd."""

import asyncio
import json

from cilia.contracts.inspection import InspectPolicies, SelectorUses
from cilia.contracts.keys import Keys
from cilia.contracts.service_parts import ListServiceParts, ServiceParts
from laboratory.programs.services import Harness
from laboratory.requests import ask
from tests.services.test_policy_prefixes import apply, prefixes_of
from tests.unit.model.policy.services import (
    ANYBODY,
    KEY,
    by_name,
    of_clients,
    service,
    slice_of,
    stored,
)


async def test_toservices_rule_gets_cidr_identities_for_existing_and_new_backends(stage: Harness) -> None:
    keys = Keys(stage.cluster)
    async with stage.inside("identity"), stage.inside("policy"):
        for spec in (service("192.0.2.9", name="unnamed"), service("192.0.2.1")):
            await stage.kvstore.put(keys.services + spec.key, stored(spec))
        changed = await apply(stage, json.dumps(of_clients(ANYBODY, by_name())))
        (identity,), _ = await stage.kvstore.range(keys.identities)
        assert identity.mod_revision < changed.revision
        uses = await ask(
            stage.bus, "policy", "selectors", InspectPolicies((KEY,), at_least=changed.revision), SelectorUses
        )
        assert (uses.selectors[-1].selector, uses.selectors[-1].identities) == ("service x/db", 1)
        listed = await ask(stage.bus, "policy", "services", ListServiceParts(), ServiceParts)
        assert [*listed.parts] == ["Service/x/db", "Service/x/unnamed"]
        more = slice_of("db", "192.0.2.2")
        await stage.kvstore.put(keys.services + more.key, stored(more))
        async with asyncio.timeout(60):
            while len(await prefixes_of(stage)) != 2:  # noqa: ASYNC110 - nobody announces it
                await asyncio.sleep(0.02)
