"""Tests the registration of CRDs with a fake API server."""

from laboratory.kubernetes.fake_api.server import FakeApiServer
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from services.kubernetes.definitions.resources import DEFINITIONS, EDITION, EDITION_LABEL

KIND, PLURAL = "CustomResourceDefinition", "customresourcedefinitions"


async def test_only_missing_or_outdated_crds_are_written(stage: Harness, api: FakeApiServer) -> None:
    """Older CRDs are upgraded, and an older replica does not downgrade a newer CRD."""
    older, same, newer, *missing = DEFINITIONS
    for definition, edition in ((older, EDITION - 1), (same, EDITION), (newer, EDITION + 1)):
        api.apply(
            definition.manifest() | {"metadata": {"name": definition.name, "labels": {EDITION_LABEL: str(edition)}}}
        )
    api.needs_definitions = True
    api.refuse("update", PLURAL, 403)
    async with stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)):
        await wait_until(lambda: api.get(KIND, older.name)["metadata"]["labels"] == {EDITION_LABEL: str(EDITION)})
    written = [(call.verb, call.key) for call in api.writes if call.plural == PLURAL]
    assert written == [("update", older.name), *[("create", "")] * len(missing), ("update", older.name)]
    assert not [call for call in api.calls if call.plural in ("ciliumendpoints", "ciliumidentities", "ciliumnodes")]
