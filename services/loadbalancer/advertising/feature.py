"""Declares the feature: the table ``announcements``, its warnings, and its part of ``--wait``."""

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from cilia.contracts.announcement_objects import ANNOUNCEMENT_KINDS, L2PolicySpec
from cilia.contracts.announcements import ANNOUNCEMENTS
from cilia.contracts.ids import Revision
from cilia.contracts.kinds import kind_of
from cilia.contracts.loadbalancer import ServiceScope, ServicesInForce
from cilia.runtime.concurrency.time_slice import Steps
from cilia.store.kvstore import Changes, Reset
from cilia.table.publisher import TablePublisher
from services.loadbalancer.advertising.checks import PoolChecks
from services.loadbalancer.advertising.conditions import NO_POOL
from services.loadbalancer.advertising.derivation import AnnouncementTables
from services.loadbalancer.feature import Feature, FeatureWait, list_problems
from services.loadbalancer.informer import Informer, Rows
from services.loadbalancer.tables.derivation import ChangedRows


class Advertising(Feature[AnnouncementTables]):
    """Announces addresses by L2 and BGP."""

    name = "announcements"

    def __init__(self, informer: Informer) -> None:
        self._announcements = TablePublisher(informer.bus, ANNOUNCEMENTS)
        super().__init__(informer, self._announcements)
        self.leader_loops = {"pool checks": PoolChecks(self).run}

    def attach_tables(self) -> None:
        self.tables = AnnouncementTables(self.informer.cache)
        self.informer.cache.attach(self.tables)

    def derive(self, step: Reset | Changes, services: ChangedRows) -> Steps[Rows]:
        changed = yield from self.tables.recompute(services.services)
        return {self._announcements: changed.announcements, self.informer.conditions: changed.conditions}

    def begin_wait(self, revision: Revision, keys: Collection[str]) -> FeatureWait:
        return _AnnouncementWait(self, keys)

    def warnings(self) -> Iterator[str]:
        yield from (text for _, text in list_problems(self.tables.conditions))
        if (others := self.tables.reported.get(NO_POOL)) and others.is_problem:
            yield others.message


class _AnnouncementWait(FeatureWait):
    """Waits until the nodes have their announcements. One announcing node proves an address."""

    def __init__(self, feature: Advertising, keys: Collection[str]) -> None:
        super().__init__()
        self._feature = feature
        self._keys = [key for key in keys if kind_of(key) in ANNOUNCEMENT_KINDS]
        self._announced: set[str] = set()

    def extend_scope(self, scope: ServiceScope) -> ServiceScope:
        cache, specs = self._feature.informer.cache, self._feature.tables.specs
        may_be_announced = cache.tables.cluster_ip_adverts or cache.catalog.public.keys() & scope.names
        if not (self._keys or (specs and may_be_announced)):
            return scope
        of_bgp = [key in specs for key in self._keys if key.startswith("CiliumBGP")]
        return replace(
            scope,
            l2_policies=tuple(spec.name for spec in map(specs.get, self._keys) if isinstance(spec, L2PolicySpec)),
            changes_bgp=bool(of_bgp),
            needs_bgp=any(of_bgp),
            announcements=self._feature.last_change,
        )

    def find_obstacle(self, response: ServicesInForce) -> str:
        self._announced.update(each for each, problem in response.announcements.items() if not problem)
        for each, problem in response.announcements.items():
            if each not in self._announced:
                return f"no node announces {each}: {problem}"
        return ""
