"""Tests which etcd keys are saved."""

import msgspec
import pytest

from cilia.contracts.kinds import KINDS
from cilia.contracts.node_addresses import address_keys, held_keys
from cilia.contracts.permissions import in_etcd
from cilia.contracts.principals import ELECTED
from cilia.contracts.secrets import Secret
from cilia.contracts.service_objects import ServiceObject, ServiceSpec
from cilia.contracts.services import Service, ServiceType
from cilia.contracts.tables import PolicyObject
from cilia.model.allocation.records import Allocation
from services.kubernetes.saved.choice import SavedKeys, Saving
from services.loadbalancer.state.records import LoadBalancerKeys
from services.policy.secrets.store import StoredSecret

KEYS, CHOICE = LoadBalancerKeys("one"), SavedKeys("one")
SPEC = ServiceSpec(namespace="shop", name="web", ports=())
SERVICE = Service(7, 1, ServiceType.CLUSTER_IP, (), ())
IMPORTED = msgspec.structs.replace(SERVICE, is_imported=True)


def test_every_key_prefix_is_declared_as_saved_or_not_saved() -> None:
    declared = {each for each in vars(KEYS).values() if isinstance(each, str)} | {address_keys(KEYS), held_keys(KEYS)}
    permitted = {prefix for role in ELECTED for prefix in in_etcd(KEYS, role).write}
    undecided = {each for each in declared | permitted if not each.startswith(tuple(CHOICE.rules))}
    parents = {KEYS.root, KEYS.ipam, KEYS.all_identities, KEYS.loadbalancer, KEYS.mesh}
    assert undecided == parents, "add the new prefix to services/kubernetes/saved/choice.py"
    assert {prefix: CHOICE.saving_of(prefix, b"") for prefix in CHOICE.rules} == CHOICE.rules


def test_objects_of_every_kind_are_saved_unless_they_come_from_kubernetes() -> None:
    keys = {KEYS.stored_object(kind.owner, f"{name}/shop/web") for name, kind in KINDS.items()}
    keys |= {KEYS.objects + "FutureKind/shop/web", KEYS.policy_secrets + "shop/web"}
    applied, imported = (msgspec.json.encode(PolicyObject("", "", "", "{}", each)) for each in ("ann", "kubernetes"))
    assert CHOICE.select((key, applied) for key in keys).keys() == keys
    assert CHOICE.select((key, imported) for key in keys).keys() == {
        KEYS.services + "CiliumLocalRedirectPolicy/shop/web",
        KEYS.objects + "CiliumEgressGatewayPolicy/shop/web",
    }


@pytest.mark.parametrize(
    ("key", "value", "saving"),
    [
        (KEYS.policies + "NetworkPolicy/shop/web", b"\xff", Saving.AT_ONCE),
        (KEYS.allocations + "shop/web", msgspec.json.encode(Allocation(SERVICE)), Saving.AT_ONCE),
        (KEYS.allocations + "shop/web", msgspec.json.encode(Allocation(IMPORTED)), Saving.NEVER),
        (KEYS.services + "Service/shop/web", msgspec.json.encode(ServiceObject(SPEC, "", "ann")), Saving.AT_ONCE),
        (KEYS.services + "Service/shop/web", msgspec.json.encode(ServiceObject(SPEC, "", "kubernetes")), Saving.NEVER),
        (
            KEYS.policy_secrets + "shop/web",
            msgspec.json.encode(StoredSecret(Secret("", {}), 0, "kubernetes")),
            Saving.NEVER,
        ),
        (KEYS.mark("shop/web", "7,10.0.0.1,web"), b"{}", Saving.AT_ONCE),
        (KEYS.mark("shop/web", "10.0.0.1@80,7,10.0.0.1,web"), b"{}", Saving.NEVER),
    ],
)
def test_unreadable_policies_and_users_allocations_and_marks_are_saved(key: str, value: bytes, saving: Saving) -> None:
    assert CHOICE.saving_of(key, value) is saving
