"""The IDs of Services that are imported again after etcd has lost them."""

import json

from cilia.model.balancing.parse import parse_objects
from cilia.runtime.concurrency.time_slice import run_sync
from services.loadbalancer.changes.plan import plan_objects
from tests.unit.kubernetes.imports.manifests import service
from tests.unit.loadbalancer.world import KEYS, World


def ids_of(names: str) -> dict[str, int]:
    world, texts = World(), (json.dumps(service(name, f"10.111.0.{ord(name)}")) for name in names)
    objects = {each.spec.key: each for text in texts for each in parse_objects(text, is_imported=True)}
    plan = run_sync(plan_objects(world.config, objects, world.cache))
    return {name: plan.writes[f"{KEYS.allocations}shop/{name}"].service.id for name in names}


def test_reimported_service_gets_same_id_regardless_of_import_order():
    first = ids_of("abc")
    assert len(set(first.values())) == 3
    assert ids_of("cb").items() <= first.items()
