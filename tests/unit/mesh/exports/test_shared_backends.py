"""Tests that a global Service exports only local backends, and is exported as empty only when known
to be.
"""

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.ids import Revision
from cilia.contracts.mesh import SharedBackend
from cilia.contracts.services import BackendState, Balancing
from services.mesh.exports.shared_backends import SharedBackends
from tests.unit.mesh.exports.test_selection import EXPORT, cache_of, wanted
from tests.unit.mesh.home import WEB, endpoint, home
from tests.unit.mesh.offers import GLOBAL, backend
from tests.unit.mesh.replica import KEYS

PREFIX = EXPORT.backends + "shop/web/"


class Rig:
    """Shares of a cluster that has the service shop/web."""

    def __init__(self, **settings: Any) -> None:
        self.cache = cache_of(home(KEYS), **settings)
        self.shares = SharedBackends(self.cache.choice)
        self.shares.feed_services({"shop/web": GLOBAL}, ())

    def decide(self, upserts: Any = None, removes: Any = ()) -> set[str]:
        self.shares.feed_backends(upserts or {}, removes)
        self.shares.update_exports()
        return wanted(self.cache, PREFIX)


def test_backends_imported_from_remote_cluster_are_never_reexported() -> None:
    assert Rig().decide(backend("10.1.1.1") | backend("10.2.1.1", cluster="b")) == {"10.1.1.1"}


@pytest.mark.parametrize("balancing", [Balancing(), Balancing(is_global=True, is_shared=False), None])
def test_non_global_unshared_or_deleted_service_exports_no_backends(balancing: Balancing | None) -> None:
    rig = Rig()
    assert rig.decide(backend("10.1.1.1"))
    if balancing is None:
        rig.shares.feed_services({}, ["shop/web"])
    else:
        rig.shares.feed_services({"shop/web": replace(GLOBAL, balancing=balancing)}, ())
    assert rig.decide() == set()


def test_mesh_export_merges_backends_with_same_ip_using_healthiest_ports() -> None:
    rig = Rig()
    unready = backend("10.1.1.1", (9090, 0), state=BackendState.UNREADY)
    rig.decide(unready | backend("10.1.1.1", weight=7, node="n1") | backend("10.1.1.1", (0, 5353)))
    row = msgspec.json.decode(rig.cache.choice.backlog.wanted[PREFIX + "10.1.1.1"], type=SharedBackend)
    assert (row.ports, row.state) == ((("dns", 17, 5353), ("http", 6, 8080)), BackendState.ACTIVE)


def test_mesh_export_keeps_backends_while_service_update_is_partly_received() -> None:
    rig = Rig()
    rig.decide(backend("10.1.1.1"))
    assert rig.decide(removes=backend("10.1.1.1")) == {"10.1.1.1"}
    assert rig.decide(backend("10.1.1.3", generation=2)) == {"10.1.1.1"}
    rig.shares.feed_services({"shop/web": replace(GLOBAL, generation=2)}, ())
    assert rig.decide() == {"10.1.1.3"}


def test_new_mesh_leader_keeps_exported_backends_until_synced() -> None:
    """A stored backend is not obsolete just because the new leader has not received it yet."""
    rig = Rig()
    rig.shares.keep_previous_exports({"shop/web/10.1.1.9": b"1", "shop/gone/fd00::1": b"2"})
    assert wanted(rig.cache, EXPORT.backends) == {"shop/web/10.1.1.9", "shop/gone/fd00::1"}
    rig.decide()
    assert wanted(rig.cache, EXPORT.backends) == {"shop/web/10.1.1.9"}, "its backends are still to come"
    assert rig.decide(backend("10.1.1.1")) == {"10.1.1.1"}
    rig.shares.keep_previous_exports({"shop/web/10.1.1.9": b"1"})
    assert wanted(rig.cache, PREFIX) == {"10.1.1.1"}


def test_namespace_excluded_from_mesh_exports_no_backends() -> None:
    rig = Rig(export_namespaces=("vault",))
    rig.shares.keep_previous_exports({"shop/web/10.1.1.9": b"1"})
    assert wanted(rig.cache, PREFIX) == rig.decide(backend("10.1.1.1")) == set()


def test_only_selected_pods_are_exported_as_mesh_backends_in_any_event_order() -> None:
    rig = Rig(export_selector="app=web")
    assert rig.decide(backend("10.1.1.1") | backend("10.1.1.2") | backend("10.1.1.3")) == {"10.1.1.1"}
    rig.cache.put(KEYS.endpoints + "n1/3", endpoint(3, WEB), Revision(2))
    rig.cache.delete(KEYS.endpoints + "n1/1")
    assert wanted(rig.cache, PREFIX) == {"10.1.1.3"}
