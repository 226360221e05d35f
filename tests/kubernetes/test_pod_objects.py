"""Tests the CRDs of pod pools and local redirect policies in a real API server."""

import json

from cilia.balancing.parse import parse_objects
from services.kubernetes.api.client import Request
from services.kubernetes.api.resources import IMPORTED
from services.kubernetes.api.writer import Writer
from tests.kubernetes.test_definitions import api
from tests.unit.balancing.objects import pod_pool, redirect

__all__ = ["api"]


async def test_api_server_stores_pod_ip_pools_and_redirect_policies_unchanged(api: Writer) -> None:
    for path, manifest in (
        (IMPORTED["CiliumPodIPPool"].path(), pod_pool(podSelector={}, allowFirstIP=False)),
        (IMPORTED["CiliumLocalRedirectPolicy"].path("default/"), redirect(namespace="default")),
        (IMPORTED["CiliumLocalRedirectPolicy"].path("default/"), redirect(ip="2001:db8::53")),
    ):
        manifest["metadata"].pop("namespace", None)
        stored = await api.client.call(Request("POST", path, {"dryRun": "All"}, manifest), dict)
        assert parse_objects(json.dumps(stored))[0].spec == parse_objects(json.dumps(manifest))[0].spec
