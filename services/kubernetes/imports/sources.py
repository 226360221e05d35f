"""The desired state of imports: all watched Kubernetes objects, indexed by their keys in Cilia."""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack
from functools import partial
from itertools import chain
from typing import Final

from cilia.concurrency.pace import Pace
from services.kubernetes.api import resources
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.imports.objects import Imported, Rank, read_specified
from services.kubernetes.imports.services import read_service
from services.kubernetes.imports.slices import read_slice
from services.kubernetes.watches import Watches

_SPECIFIED: Final = (
    resources.NETWORK_POLICIES,
    resources.CILIUM_POLICIES,
    resources.CLUSTERWIDE_POLICIES,
    resources.CIDR_GROUPS,
    resources.BALANCER_POOLS,
    *resources.ANNOUNCEMENT_RESOURCES,
    resources.POD_POOLS,
    resources.REDIRECTS,
)


def kind_of(key: str) -> str:
    """Return the kind in ``<kind>/<namespace>/<name>``."""
    return key.partition("/")[0]


def _name_of(key: str) -> str:
    return key.partition("/")[2].removeprefix("/")


def _key_of(kind: str, name: str) -> str:
    return f"{kind}/{name}" if "/" in name else f"{kind}//{name}"


class Sources:
    """Objects of all our kinds; both replicas keep them.

    Attributes:
        reflectors: By kind.
    """

    def __init__(self, watches: Watches, service_defaults: Mapping[str, str]) -> None:
        found = [watches.watch(each, partial(read_specified, each)) for each in _SPECIFIED]
        found.append(watches.watch(resources.SERVICES, partial(read_service, defaults=service_defaults)))
        found.append(watches.watch(resources.ENDPOINT_SLICES, read_slice))
        self.reflectors: dict[str, Reflector[Imported]] = {each.resource.kind: each for each in found}
        self.turn = asyncio.Lock()
        """Held while the keys of a kind are reported, and while an importer collects a round."""
        self._listed: set[str] = set()

    def get(self, key: str) -> Imported | None:
        """Return an object."""
        reflector = self.reflectors.get(kind_of(key))
        return reflector.objects.get(_name_of(key)) if reflector else None

    async def listed(self, kind: str) -> list[str]:
        """Return the keys of a kind, once it is listed whole."""
        await self.reflectors[kind].complete.wait()
        return [_key_of(kind, name) for name in self.reflectors[kind].objects]

    def is_known(self, key: str) -> bool:
        """Tell whether enough is listed to act on an object or its absence: all of its kind, and
        the pools if it needs an address.
        """
        found, kinds = self.get(key), [kind_of(key)]
        if found and found.rank in (Rank.HOLDER, Rank.BALANCER):
            kinds.append(resources.BALANCER_POOLS.kind)
        return self._listed.issuperset(kinds)

    async def is_unwanted(self, key: str) -> bool:
        """Tell whether an object is none of our business, or the API server says that it is gone.

        Raises:
            Unavailable: It says nothing.
        """
        found = self.get(key)
        return not found.document if found else await self.reflectors[kind_of(key)].is_gone(_name_of(key))

    async def follow(self, changed: Callable[[str], None], stored: Collection[str]) -> None:
        """Have ``changed`` called with each key that needs a look, until cancelled.

        A kind counts as listed from the moment in which all that waited for it is told, so that
        those meet in one round and go by their ranks.

        Args:
            stored: Keys of which there may be no object any more; a live view.
        """
        pace = Pace()

        def tell(kind: str, name: str) -> None:
            changed(_key_of(kind, name))

        async def await_list(kind: str) -> None:
            await self.reflectors[kind].complete.wait()
            kinds = (kind, resources.SERVICES.kind) if kind == resources.BALANCER_POOLS.kind else (kind,)
            async with self.turn:
                self._listed.add(kind)
                listed = (_key_of(each, name) for each in kinds for name in self.reflectors[each].objects)
                for key in chain(listed, (key for key in list(stored) if kind_of(key) == kind)):
                    changed(key)
                    await pace.keep()
                await pace.keep()

        with ExitStack() as stack:
            stack.callback(self._listed.clear)
            for kind, each in self.reflectors.items():
                stack.enter_context(each.subscribe(partial(tell, kind), from_now=True))
            await asyncio.gather(*map(await_list, self.reflectors), asyncio.Event().wait())
