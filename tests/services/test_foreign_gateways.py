"""An application's files work as in release 0.3, even with objects of other controllers."""

import json

from tests.services.test_object_commands import cilia as cilia
from tests.unit.cli.commands.test_foreign_gateways import FOREIGN, listed
from tests.unit.model.gateway.world import gateway, route, service


async def test_only_objects_that_lead_to_a_gateway_of_cilia_are_stored_and_deleted(cilia):
    files, keys = listed(service(), *FOREIGN), ["HTTPRoute/default/r", "Service/default/app"]
    assert await cilia("apply -f - --wait -o name", files) == "Service/default/app\n"
    await cilia("apply -f -", json.dumps(gateway()))
    assert "did you mean backendRefs?" in await cilia("apply -f -", listed(service(), route("backendRef: []")), code=2)
    assert sorted((await cilia("service apply -f - -o name", listed(service(), route()))).split()) == keys
    assert sorted((await cilia("delete -f - -o name", listed(service(), route(), *FOREIGN))).split()) == keys
