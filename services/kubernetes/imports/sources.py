"""Caches the Kubernetes objects that Cilia should import, such as policies and Services.

They are indexed by the keys under which Cilia stores them.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack
from functools import partial
from itertools import chain
from typing import Final, TypeGuard

from msgspec import Raw

from cilia.contracts.kinds import KINDS, kind_of
from cilia.contracts.service_objects import PoolSpec
from cilia.contracts.services import NodeIpam
from cilia.runtime.concurrency.time_slice import TimeSlice
from services.kubernetes.api import resources
from services.kubernetes.api.optional import OptionalReflector
from services.kubernetes.config import GatewaysConfig
from services.kubernetes.imports.gateways import ROUTE_KINDS, TLS_POLICY, watch_gateway_kinds
from services.kubernetes.imports.objects import ImportedObject, Rank, read_generic_object
from services.kubernetes.imports.services import read_service
from services.kubernetes.imports.slices import read_slice
from services.kubernetes.watches import Watches

_DEPENDANTS: Final = {PoolSpec.kind: (resources.SERVICES.kind,), TLS_POLICY: ROUTE_KINDS}
"""The kinds whose objects wait for the list of another kind."""


def _name_of(key: str) -> str:
    return key.partition("/")[2].removeprefix("/")


def _key_of(kind: str, name: str) -> str:
    return f"{kind}/{name}" if "/" in name else f"{kind}//{name}"


def _may_lack_crd(name: str) -> bool:
    """An older leader installs no CRD of a new kind, and a rollout waits for the new replica."""
    return KINDS[name].is_optional or (KINDS[name].is_imported and KINDS[name].edition > 0)


def _is_unreadable(reflector: object) -> TypeGuard[OptionalReflector[ImportedObject]]:
    """Return True if a kind's objects may exist in a version that Cilia does not know."""
    return isinstance(reflector, OptionalReflector) and reflector.is_defined and bool(reflector.absence)


class Sources:
    """The caches of all imported kinds. Every replica keeps them.

    Attributes:
        reflectors: The reflector of each kind.
    """

    def __init__(
        self,
        watches: Watches,
        service_defaults: Mapping[str, str],
        gateways: GatewaysConfig,
        *,
        node_ipam: NodeIpam,
        beside_cilium: bool = False,
    ) -> None:
        readers: dict[resources.Resource, Callable[[Raw], ImportedObject | None]] = {
            **{each: partial(read_generic_object, each) for each in resources.IMPORTED.values()},
            resources.SERVICES: partial(
                read_service,
                defaults=service_defaults,
                beside_cilium=beside_cilium,
                has_gateways=gateways.is_enabled,
                node_ipam=node_ipam,
            ),
            resources.ENDPOINT_SLICES: partial(read_slice, has_gateways=gateways.is_enabled),
        }
        self.reflectors = {
            each.kind: watches.add(OptionalReflector(watches.client, [each], read))
            if _may_lack_crd(each.kind)
            else watches.watch(each, read)
            for each, read in readers.items()
        }
        self.reflectors |= watch_gateway_kinds(watches, gateways)
        self.beside_cilium = beside_cilium
        """Cilium still writes the status of the objects."""
        self.turn = asyncio.Lock()
        """Held while the keys of a kind are reported, and while an importer collects a round."""
        self._listed: set[str] = set()

    @property
    def warnings(self) -> list[str]:
        """Describes the optional kinds whose CRD is installed, but cannot be read."""
        return [
            f"changes of {kind} objects are not imported, because {each.absence}"
            for kind, each in self.reflectors.items()
            if _may_lack_crd(kind) and _is_unreadable(each)
        ]

    def get(self, key: str) -> ImportedObject | None:
        """Return an object."""
        reflector = self.reflectors.get(kind_of(key))
        return reflector.objects.get(_name_of(key)) if reflector else None

    async def wait_listed(self, kind: str) -> list[str]:
        """Wait for a kind's first complete list, and return its keys."""
        await self.reflectors[kind].complete.wait()
        return [_key_of(kind, name) for name in self.reflectors[kind].objects]

    def is_safe_to_sync(self, key: str) -> bool:
        """Return True if it is safe to import or delete an object.

        Its kind must be completely listed, and so must the pools if it needs a LoadBalancer
        address, and the BackendTLSPolicies for a route. The objects of a disabled kind are deleted.
        """
        found, kinds = self.get(key), [kind_of(key)]
        if found and found.rank in (Rank.HOLDER, Rank.BALANCER):
            kinds.append(PoolSpec.kind)
        elif found and kinds[0] in ROUTE_KINDS:
            kinds.append(TLS_POLICY)
        return self._listed.issuperset(kinds) or kinds[0] not in self.reflectors

    async def is_unwanted(self, key: str) -> bool:
        """Return True if Cilia does not handle an object, or the API server confirms its deletion.

        Raises:
            Unavailable: The API server gave no response about the object.
        """
        found, reflector = self.get(key), self.reflectors.get(kind_of(key))
        if _may_lack_crd(kind_of(key)) and _is_unreadable(reflector):
            return False
        return not found.document if found else not reflector or await reflector.is_gone(_name_of(key))

    async def watch_changes(self, changed: Callable[[str], None], stored: Collection[str]) -> None:
        """Call ``changed`` with each key that needs to be reconciled, until cancelled.

        An importer sees a kind as listed only after all keys that waited for that list have been
        reported. Those keys thus share one round, and are sent in the order of their ranks.

        Args:
            stored: A live view of the imported keys, whose objects may have been deleted.
        """
        time_slice = TimeSlice()

        def notify(kind: str, name: str) -> None:
            changed(_key_of(kind, name))

        async def await_list(kind: str) -> None:
            await self.reflectors[kind].complete.wait()
            kinds = (kind, *_DEPENDANTS.get(kind, ()))
            async with self.turn:
                self._listed.add(kind)
                listed = (_key_of(each, name) for each in kinds for name in self.reflectors[each].objects)
                for key in chain(listed, (key for key in list(stored) if kind_of(key) == kind)):
                    changed(key)
                    await time_slice.maybe_yield()
                await time_slice.maybe_yield()

        with ExitStack() as stack:
            stack.callback(self._listed.clear)
            for kind, each in self.reflectors.items():
                stack.enter_context(each.subscribe(partial(notify, kind), from_now=True))
            await asyncio.gather(*map(await_list, self.reflectors), asyncio.Event().wait())
