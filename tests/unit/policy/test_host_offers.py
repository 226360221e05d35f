"""Tests that an agent's copies bring lost host versions back, against a fake etcd."""

from unittest.mock import Mock

import pytest
from msgspec import json
from msgspec.structs import replace

from cilia.contracts.host_policy import GetHostVersion, HostReport, HostState, OfferHostVersion
from cilia.runtime.errors import Refused
from cilia.table.subscriber import TableSubscriber
from services.agent.core.node.resolved import ResolvedPolicy
from services.agent.features.host_firewall.copies import VersionCopies
from services.agent.features.host_firewall.versions import Versions
from tests.unit.policy.test_host_versions import allow, leader, manifest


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
        assert bool(copies.digest(report.confirmed)) is not is_damaged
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


async def test_agent_ignores_other_content_under_the_number_of_its_version(tmp_path, monkeypatch):
    file, resolved = tmp_path / "copies", ResolvedPolicy(Mock())
    async with leader() as rig:
        monkeypatch.setattr(TableSubscriber, "rows", lambda _, shard: rig.informer.resolver.rows[shard])
        number = (await rig.apply(allow(22))).wanted
        await rig.report_confirmed()
        report = rig.hosts.stored.reports["n1"]
        await (await start_agent(rig, file, report)).sync()
        copies = Versions(Mock(), Mock(), Mock(resolved=resolved), bus=DirectBus(rig), file=file).copies
        assert {each.source for each in resolved.rows(str(number)).values()} == {b""}
        # This stands for a collision of numbers, which would take a long search.
        other = replace(rig.hosts.stored.versions[number], audit=True)
        rig.etcd.set(f"{rig.hosts.stored.keys.versions}{number}", json.encode(other))
        await rig.settle()
        copies.follow(report)
        await copies.on_registered(None)
        await copies.sync()
        assert (number in rig.resolved(), number in copies, resolved.rows(str(number))) == (True, False, {})
        assert rig.hosts.stored.versions[rig.row().wanted].digest == copies.digest(number)


async def test_offer_does_not_replace_a_version_that_the_replica_has_not_seen_yet():
    async with leader() as rig:
        number = (await rig.apply(allow(22))).wanted
        version, report = rig.hosts.stored.versions[number], HostReport("n1", HostState.CONFIRMED, number + 1)
        await rig.requests.report(report)
        await rig.settle()
        rig.etcd.set(f"{rig.hosts.stored.keys.versions}{number + 1}", json.encode(replace(version, audit=True)))
        with pytest.raises(Refused, match="already stored with other content"):
            await rig.requests.offer(OfferHostVersion("n1", report, number + 1, version.parts))
