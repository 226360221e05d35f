"""Finds what a change concerns on the nodes, and which of its objects are not ready. No I/O."""

from collections.abc import Collection, Iterator

from cilia.contracts.loadbalancer import ServiceScope
from cilia.contracts.names import display_key
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import PoolSpec, ServiceSpec, SliceSpec
from cilia.contracts.services import NODE_CLASS
from cilia.model.allocation.catalog import service_of
from services.loadbalancer.tables.cache import Cache


def find_scope(cache: Cache, keys: Collection[str]) -> ServiceScope:
    """Return the scope of some stored or deleted objects."""
    names, pod_pools = set[str](), list[str]()
    for key in keys:
        kind, namespace, name = (*key.split("/", 2), "", "")[:3]
        stored = cache.catalog.objects.get(key)
        match stored.spec if stored else None:
            case ServiceSpec() | SliceSpec() as spec:
                names.add(service_of(spec))
            case RedirectSpec() as redirect:
                names.add(redirect.row_name)
            case PoolSpec():
                pool, public = cache.catalog.pools[name], cache.catalog.public.items()
                names.update(each for each, held in public if any(map(pool.has, held.service.balancer_ips)))
            case PodPoolSpec():
                pod_pools.append(name)
            case None if namespace:  # the Service of a deleted slice or redirect is unknown
                names.add(f"{namespace}/{name if kind == ServiceSpec.kind else ''}")
    return ServiceScope(tuple(sorted(names)), pod_pools=tuple(pod_pools))


def describe_unready(cache: Cache, keys: Collection[str]) -> Iterator[str]:
    """Yield a sentence for each object that cannot work yet, whatever the nodes do."""
    for key in keys:
        stored = cache.catalog.objects.get(key)
        spec = stored.spec if stored else None
        # The addresses of another load balancer class are not Cilia's to assign.
        if (
            isinstance(spec, ServiceSpec)
            and spec.balancer_class in ("", NODE_CLASS)
            and (held := cache.catalog.pending.get(service_of(spec)))
        ):
            yield f"{display_key(key)}: {held.service.pending}"
        conditions = cache.tables.conditions.rows.get(key, ())
        yield from (f"{display_key(key)}: {each.message}" for each in conditions if not each.status)
