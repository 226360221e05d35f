"""Tests Cilia's CRDs in a real API server: validation, and the replacement of existing CRDs."""

import copy
import re
from collections import Counter
from collections.abc import AsyncIterator, Callable

import pytest

from cilia.model.policy.language.parse import MAX_RULES
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.wait import wait_until
from services.kubernetes.api.client import Request, connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.errors import Rejected
from services.kubernetes.api.resources import IMPORTED, Resource
from services.kubernetes.api.writer import Writer
from services.kubernetes.definitions.resources import DEFINITIONS, EDITION_LABEL
from services.kubernetes.definitions.subsystem import CILIUM_SCHEMA_LABEL, register
from tests.unit.kubernetes.definitions import corpus
from tests.unit.kubernetes.definitions.corpus import Json

POLICY: Json = {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": "p"}}
SOUND: Json = {"endpointSelector": {}, "ingress": [{}]}


@pytest.fixture
async def api(apiserver: ApiServer) -> AsyncIterator[Writer]:
    """Writer to a server that has our definitions."""
    async with connect_api(ApiConfig(kubeconfig=str(apiserver.kubeconfig))) as client:
        writer = Writer(client, lambda: True)
        for definition in DEFINITIONS:
            await register(writer, definition)
        apiserver.kubectl("wait", "--for=condition=Established", "crd", "--all")
        yield writer


async def offer(api: Writer, found: Json) -> Json | str:
    """Return what the server would store for a client that asks for no validation, or why not."""
    definition, metadata = corpus.KINDS[found["kind"]], dict(found["metadata"])
    if definition.is_namespaced and isinstance(metadata.get("namespace", ""), str):
        metadata["namespace"] = "default"
    path = Resource(found["apiVersion"], "", definition.plural).path("default/" if definition.is_namespaced else "/")
    query = {"dryRun": "All", "fieldValidation": "Ignore"}
    try:
        return await api.client.call(Request("POST", path, query, found | {"metadata": metadata}), dict)
    except Rejected as error:
        assert error.status.code in (400, 422), error  # noqa: PT017
        return error.status.message


@pytest.mark.parametrize("objects", [corpus.damaged, corpus.of_the_parser, corpus.from_the_wild])
async def test_crd_schema_validation_agrees_with_cilia_parser(api: Writer, objects: Callable[[], list[Json]]) -> None:
    """Objects that the parser accepts are stored unchanged.

    An object that the parser rejects is either rejected by the API server too, or stored in a form
    that the parser still rejects.
    """
    counts = Counter[str]()
    for found in objects():
        reason, stored = corpus.refusal(found), await offer(api, found)
        if isinstance(stored, str):
            assert reason, (stored, found)
            counts["refused by both"] += 1
        elif not reason:
            assert corpus.without_nulls({**found, "metadata": stored["metadata"]}) == stored or "status" in found
            counts["accepted by both"] += 1
        else:
            assert corpus.LEFT_TO_THE_PARSER.search(reason), found
            assert corpus.refusal(stored) or reason.startswith("metadata."), found
            counts["refused by the parser alone"] += 1
    print(objects.__name__, dict(counts))
    assert counts["refused by both"] > 10 * counts["refused by the parser alone"]


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        (
            {"spec": SOUND | {"egres": [{}]}},
            "spec: Invalid value: .*has an unknown field; valid fields are endpointSelector",
        ),
        ({"spec": SOUND | {"toPorts": []}}, "spec: Invalid value: .*has an unknown field"),
        ({"spec": SOUND, "egress": [{}]}, "has an unknown field; valid fields are apiVersion"),
        (
            {"spec": SOUND | {"ingress": [{"fromEndpoints": [{"toPorts": []}]}]}},
            r"spec.ingress\[0\].fromEndpoints\[0\].\(no other fields than matchLabels, matchExpressions\)",
        ),
        ({"spec": SOUND | {"ingress": [{"fromCIDR": ["10.0.0.0/33"]}]}}, r"fromCIDR\[0\].*10.0.0.0/33"),
        ({"spec": SOUND | {"ingress": [{"toPorts": [{"port": 80}]}]}}, r"toPorts\[0\].\(no other fields than ports,"),
        ({}, "neither spec nor specs"),
    ],
)
async def test_crd_validation_error_gives_path_of_misspelt_field(api: Writer, fields: Json, words: str) -> None:
    """The API server rejects a misspelt or misplaced field, even without strict validation."""
    assert re.search(words, str(await offer(api, POLICY | fields)))


async def test_largest_policy_fits_crd_validation_cost_budget(api: Writer) -> None:
    rules = [{"fromEntities": ["host"], "toPorts": [{"ports": [{"port": port + 1}]}]} for port in range(MAX_RULES)]
    largest = POLICY | {"spec": SOUND | {"ingress": rules}}
    assert not corpus.refusal(largest)
    assert isinstance(await offer(api, largest), dict)


async def test_second_crd_registration_writes_nothing(api: Writer, apiserver: ApiServer) -> None:
    before = api.client.requests
    for definition in DEFINITIONS:
        await register(api, definition)
    assert api.client.requests - before == len(DEFINITIONS)
    assert apiserver.attempt("kubectl", "get", "cnp,ccnp,ccg,ippools,cep,ciliumid,cn").returncode == 0


def former_definition(labels: dict[str, str]) -> Json:
    """Return a definition of policies that prunes ``log``, and stores a version unknown to us."""
    anything = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    spec = {
        "type": "object",
        "properties": {"endpointSelector": anything, "ingress": {"type": "array", "items": anything}},
    }
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": anything}}}
    former = copy.deepcopy(DEFINITIONS[0].manifest())
    former["metadata"]["labels"] = labels
    former["spec"]["versions"] = [
        {"name": name, "served": True, "storage": name == "v1beta1", "schema": schema} for name in ("v2", "v1beta1")
    ]
    return former


@pytest.mark.parametrize("labels", [{CILIUM_SCHEMA_LABEL: "1.32.0"}, {EDITION_LABEL: "0"}], ids=["the peer's", "ours"])
async def test_crd_upgrade_keeps_existing_objects(api: Writer, apiserver: ApiServer, labels: dict[str, str]) -> None:
    """A CRD upgrade keeps all objects, even an invalid one; status and new fields then work."""
    name, logged = DEFINITIONS[0].name, POLICY | {"spec": SOUND | {"log": {"value": "new"}}}
    apiserver.kubectl("delete", "crd", name)
    apiserver.apply(former_definition(labels))
    apiserver.kubectl("wait", "--for=condition=Established", "crd", name)
    kafka = {"ingress": [{"toPorts": [{"rules": {"kafka": []}}], "unknown": 1}]}
    peers = {"conditions": [{"type": "Valid", "status": "True"}], "derivativePolicies": {"a": {}}}
    known = await api.create(
        IMPORTED["CiliumNetworkPolicy"], POLICY | {"spec": SOUND | kafka, "status": peers}, "default"
    )
    assert (await offer(api, logged | {"metadata": {"name": "q"}}))["spec"] == SOUND  # type: ignore[index]

    await register(api, DEFINITIONS[0])

    async def survives() -> bool:
        stored = await offer(api, logged | {"metadata": {"name": "q"}})
        return isinstance(stored, dict) and stored["spec"] == logged["spec"]

    await wait_until(survives)
    condition = {"reason": "Refused", "message": "kafka", "lastTransitionTime": "2026-01-01T00:00:00Z"}
    conditions = [{"type": kind, "status": "False", **condition} for kind in ("Valid", "InForce")]
    await api.patch(IMPORTED["CiliumNetworkPolicy"], known, {"status": {"conditions": conditions}}, of="status")
    assert apiserver.get(f"{DEFINITIONS[0].plural}.v2.cilium.io", "p")["spec"] == SOUND | kafka
    head, row = (line.split() for line in apiserver.kubectl("get", "cnp").splitlines())
    assert (head[2:], row[2:]) == (["VALID", "INFORCE"], ["False", "False"])
    assert apiserver.get("crd", name)["status"]["storedVersions"] == ["v1beta1", "v2"]
