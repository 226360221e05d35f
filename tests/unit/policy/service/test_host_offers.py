"""Tests that an agent's copies bring lost host versions back, against a fake etcd."""

import pytest
from msgspec.structs import replace

from cilia.contracts.host_policy import GetHostVersion, HostReport, HostState, OfferHostVersion
from cilia.errors import Refused
from services.agent.security.host_firewall.copies import VersionCopies
from tests.unit.policy.service.test_host_versions import allow, leader, manifest


class DirectBus:
    def __init__(self, rig):
        self.calls = rig.requests.calls

    async def call(self, declared, request):
        return await self.calls[declared.name][1](request)


async def start_agent(rig, file, report):
    copies = VersionCopies(DirectBus(rig), file, lambda version: version not in rig.resolved())
    copies.follow(report)
    await copies.on_registered(None)
    return copies


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_agent_offers_its_confirmed_version_to_a_control_plane_that_lacks_it(tmp_path, monkeypatch, is_damaged):
    monkeypatch.setattr("services.policy.rollout.requests.PAGE_BYTES", 1)
    file = tmp_path / "copies"
    async with leader() as rig:
        await rig.apply(manifest("externalCIDRs: [10.0.0.0/8]", "name: lan", "CiliumCIDRGroup"))
        await rig.apply(manifest("nodeSelector: {}, ingress: [fromCIDRSet: [cidrGroupRef: lan, cidr: 192.0.2.0/24]]"))
        await rig.report_confirmed()
        report, documents = rig.hosts.stored.reports["n1"], rig.hosts.stored.documents
        await (await start_agent(rig, file, report)).sync()
    if is_damaged:
        file.write_text(file.read_text().replace("10.0.0.0", "11.0.0.0"))
    async with leader() as rig:
        await rig.apply(allow(80))
        copies = await start_agent(rig, file, report)
        assert not copies.is_published()
        await copies.sync()
        await rig.settle()
        assert copies.is_published()
        assert (report.confirmed in rig.resolved(), report.confirmed in copies) == (not is_damaged,) * 2
        assert (documents.items() <= rig.hosts.stored.documents.items()) is not is_damaged
        copies.follow(HostReport("n1", HostState.OPEN))
        await copies.sync()
        assert not file.exists()


async def test_offer_cannot_change_a_version_or_the_report_of_another_node():
    async with leader() as rig:
        number = (await rig.apply(allow(22))).wanted
        (part,) = (await rig.requests.get_version(GetHostVersion(number))).parts
        offer = OfferHostVersion("n1", HostReport("n1", HostState.CONFIRMED, number), number, (part.reference,))
        assert (await rig.requests.offer(offer)).missing is None
        for field, wrong in (
            ("report.node", replace(offer, node="n2")),
            ("version", replace(offer, audit=True)),
            ("version", replace(offer, version=number + 1)),
            ("document", replace(offer, document=replace(part.row, document="{}"))),
        ):
            with pytest.raises(Refused) as refused:
                await rig.requests.offer(wrong)
            assert refused.value.problem.field == field
