"""Tests the CRDs of pod pools, local redirects and egress gateways in a real API server."""

import json

import pytest

from cilia.model.balancing.parse import parse_objects
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import Rejected
from services.kubernetes.api.resources import IMPORTED
from services.kubernetes.api.writer import Writer
from tests.kubernetes.test_definitions import api
from tests.unit.model.balancing.objects import pod_pool, redirect
from tests.unit.model.egress import objects as egress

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


async def test_api_server_and_parser_agree_about_egress_gateway_policies(api: Writer) -> None:
    async def create(**fields):
        request = Request("POST", IMPORTED[egress.KIND].path(), {"dryRun": "All"}, egress.manifest(**fields))
        return parse_objects(json.dumps(await api.client.call(request, dict)))[0].spec.policy

    for fields in ({}, {"egressGateway": None, "egressGateways": [egress.entry("", interface="eth1")]}):
        assert await create(**fields) == egress.policy(**fields)
    for fields in (
        {"egressGateway": None},
        {"egressGateway": egress.entry(interface="eth1")},
        {"egressGateway": egress.entry("", egressIp="192.0.2.7")},
        {"selectors": [{"nodeSelector": {}}]},
        {"excludeCIDRs": []},
    ):
        with pytest.raises(Rejected):
            await create(**fields)
