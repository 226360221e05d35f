"""Reads from the policy engine the Services that ``toServices`` rules refer to.

They are needed to prepare a policy change, and to evaluate flows against policies.
"""

import asyncio
from collections.abc import Mapping, Set
from dataclasses import dataclass
from typing import Final

import msgspec

from cilia.contracts.ids import Revision
from cilia.contracts.service_parts import ListServiceParts, ServicePart, ServiceParts
from cilia.model.policy.engine.service_peers import prefixes_behind
from cilia.model.policy.stored.policies import may_name_services, services_of
from services.policy.resolution.dry_run import DesiredPolicies
from services.policy.resolution.informer import PolicyInformer

PAGE_BYTES: Final = 256 << 10


@dataclass(frozen=True, slots=True)
class ResolvedServices:
    """Reads the engine's Services under the engine's lock."""

    informer: PolicyInformer

    async def prefixes_of(self, desired: DesiredPolicies) -> Set[str]:
        """Return the current backend addresses that a change's ``toServices`` need identities for.

        Raises:
            Unavailable: This replica did not catch up with etcd in time.
        """
        informer, rows = self.informer, [*filter(may_name_services, desired.values())]
        if not rows:
            return frozenset()
        references = await asyncio.to_thread(lambda: {each for row in rows for each in services_of(row)})
        await informer.reach_in_time(Revision(await informer.etcd.put(informer.keys.progress("policy"), b"")))
        return await informer.turns.run(lambda: prefixes_behind(references, informer.resolver.current().services))

    async def list_parts(self, request: ListServiceParts) -> ServiceParts:
        """Handle ``policy.services``."""
        current = self.informer.resolver.current
        return await self.informer.turns.run(lambda: page_of(current().services.parts, request.after))


def page_of(parts: Mapping[str, ServicePart], after: str) -> ServiceParts:
    """Return the parts after a key that fit into a response, but at least one if any is left."""
    page, bytes_left = dict[str, ServicePart](), PAGE_BYTES
    for key in sorted(key for key in parts if key > after):
        bytes_left -= len(key) + len(msgspec.json.encode(parts[key]))
        if page and bytes_left < 0:
            break
        page[key] = parts[key]
    return ServiceParts(page)
