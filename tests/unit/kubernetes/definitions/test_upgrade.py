"""Tests upgrading CRDs that already exist in the API server."""

import pytest

from services.kubernetes.definitions.resources import DEFINITIONS, EDITION, EDITION_LABEL
from services.kubernetes.definitions.subsystem import CILIUM_SCHEMA_LABEL, is_current, upgrade


@pytest.mark.parametrize(
    ("edition", "expected"), [(None, False), ("x", False), (EDITION - 1, False), (EDITION, True), (EDITION + 9, True)]
)
def test_installed_crd_is_up_to_date_only_with_same_or_later_schema_version(edition: object, expected: bool) -> None:
    assert (
        is_current({CILIUM_SCHEMA_LABEL: "1.32.0"} | ({} if edition is None else {EDITION_LABEL: str(edition)}))
        is expected
    )


def test_upgrading_cilium_crd_keeps_versions_and_third_party_metadata() -> None:
    metadata = {
        "resourceVersion": "7",
        "labels": {CILIUM_SCHEMA_LABEL: "1.32.0", "team": "net"},
        "annotations": {"a": "b"},
    }
    versions = [{"name": name, "served": True, "storage": name == "v3"} for name in ("v1", "v2", "v3")]
    found = {"metadata": metadata, "spec": {"versions": versions}, "status": {"storedVersions": ["v2", "v3"]}}
    upgraded = upgrade(found, DEFINITIONS[0])
    assert upgraded["metadata"] == metadata | {"labels": {"team": "net", EDITION_LABEL: str(EDITION)}}
    assert [(each["name"], each["storage"]) for each in upgraded["spec"]["versions"]] == [("v2", True), ("v3", False)]
