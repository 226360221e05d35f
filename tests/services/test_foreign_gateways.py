"""An application's files work in any order, and also with objects of other controllers."""

import json

from tests.services.test_object_commands import cilia as cilia
from tests.unit.cli.commands.test_foreign_gateways import FOREIGN, UNATTACHED, listed
from tests.unit.model.gateway.world import authority, gateway, grant, route, service, tls_policy


async def test_objects_of_other_controllers_are_neither_stored_nor_awaited_nor_deleted(cilia):
    keys = ["HTTPRoute/default/r", "Service/default/app"]
    assert await cilia("apply -f - --wait -o name", listed(service(), *FOREIGN)) == "Service/default/app\n"
    await cilia("apply -f -", json.dumps(gateway()))
    assert "did you mean backendRefs?" in await cilia("apply -f -", listed(service(), route("backendRef: []")), code=2)
    assert sorted((await cilia("service apply -f - -o name", listed(service(), route()))).split()) == keys
    files = listed(service(), route(), *FOREIGN, *UNATTACHED)
    assert sorted((await cilia("delete -f - -o name", files)).split()) == keys


async def test_objects_that_come_before_their_gateway_are_stored_beside_a_service(cilia):
    early = (tls_policy("p"), authority(), grant("HTTPRoute", "Service"), route(), *UNATTACHED)
    stored = await cilia("apply -f - --wait -o name", listed(service(), *early))
    assert {each.rpartition("/")[2] for each in stored.split()} == {"app", "p", "ca", "g", "r", "i", "elsewhere"}
    assert await cilia("apply -f - --wait -o name", listed(service(), *early)) == stored
    await cilia("apply -f -", json.dumps(gateway()))
    assert "default/cilium-gateway-web" in await cilia("get btlspolicy")
