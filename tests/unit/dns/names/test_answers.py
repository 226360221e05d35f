"""The resolver's answers follow Kubernetes' DNS specification."""

import dns.flags
import dns.reversename
import pytest
from dns.rcode import BADVERS, NOERROR, NXDOMAIN, REFUSED

from cilia.contracts.pod_names import PodNames
from cilia.contracts.services import BackendState
from cilia.model.dns.zone import shard_of, shard_paths
from services.agent.features.names.records import pod_records
from services.agent.features.names.writer import ZoneWriter

WEB, DB = "web.shop.svc.cluster.local.", "db.shop.svc.cluster.local."


@pytest.mark.parametrize("over", ["udp", "tcp"])
async def test_dns_resolver_serves_address_srv_and_ptr_records_for_service(rig, over):
    await rig.service("shop/db", "10.96.0.2", "fd00:96::2")
    for kind, address in (("A", "10.96.0.2"), ("AAAA", "fd00:96::2")):
        assert await rig.values(DB, kind, over=over) == [address]
        assert await rig.values(dns.reversename.from_address(address), "PTR", over=over) == [DB]
    answer = await rig.ask(f"_http._tcp.{DB}", "SRV", over=over)
    assert str(answer.answer[0]) == f"_http._tcp.{DB} 5 IN SRV 0 100 80 {DB}"
    assert {str(each[0]) for each in answer.additional} == {"10.96.0.2", "fd00:96::2"}
    assert await rig.values("dns-version.cluster.local", "TXT", over=over) == ['"1.1.0"']


async def test_dns_response_keeps_letter_case_of_query_name(rig):
    for name in (WEB, WEB.upper(), WEB):
        assert str((await rig.ask(name)).answer[0]) == f"{name} 5 IN A 10.96.0.1"


@pytest.mark.parametrize(
    ("name", "kind", "rcode"),
    [
        (WEB, "AAAA", NOERROR),
        (WEB, "MX", NOERROR),
        ("shop.svc.cluster.local", "A", NOERROR),
        (f"_tcp.{WEB}", "SRV", NOERROR),
        (f"_udp.{WEB}", "SRV", NXDOMAIN),
        (DB, "A", NXDOMAIN),
        ("web\\.shop.svc.cluster.local", "A", NXDOMAIN),
    ],
)
async def test_dns_nodata_and_nxdomain_responses_include_soa_record(rig, name, kind, rcode):
    answer = await rig.ask(name, kind)
    (soa,) = answer.authority
    assert (answer.rcode(), answer.answer, str(soa.name), soa[0].minimum) == (rcode, [], "cluster.local.", 5)


async def test_headless_service_resolves_only_to_ready_backends(rig):
    unready = {"10.1.0.3": {"state": BackendState.UNREADY}}
    await rig.service("shop/db", backends={"10.1.0.1": {"pod": "db-0"}, "10.1.0.2": {}} | unready)
    assert {str((await rig.ask(DB)).answer[0][0]) for _ in range(50)} == {"10.1.0.1", "10.1.0.2"}
    assert await rig.values(f"_http._tcp.{DB}", "SRV") == [f"0 100 8080 10-1-0-2.{DB}", f"0 100 8080 db-0.{DB}"]
    assert await rig.values(f"db-0.{DB}") == ["10.1.0.1"]
    assert await rig.values("1.0.1.10.in-addr.arpa", "PTR") == [f"db-0.{DB}"]
    await rig.service("shop/db", backends=unready)
    assert (await rig.ask(DB)).rcode() == NXDOMAIN


async def test_only_global_services_resolve_in_clusterset_dns_domain(rig):
    assert (await rig.ask("web.shop.svc.clusterset.local")).rcode() == NXDOMAIN
    await rig.service("shop/web", "10.96.0.1", is_global=True)
    assert await rig.values("web.shop.svc.clusterset.local") == ["10.96.0.1"]
    backends = {"10.1.0.1": {"pod": "db-0"}, "10.2.0.1": {"pod": "db-0", "cluster": "west"}}
    await rig.service("shop/db", backends=backends, is_global=True)
    assert await rig.values("db.shop.svc.clusterset.local") == list(backends)
    assert await rig.values("db-0.west.db.shop.svc.clusterset.local") == ["10.2.0.1"]
    assert await rig.values("db-0.east.db.shop.svc.clusterset.local") == await rig.values(DB) == ["10.1.0.1"]


async def test_service_resolves_even_if_some_of_its_dns_names_are_too_long(rig):
    long = "x" * 63
    await rig.service(f"{long}/{long}", backends={"10.2.0.1": {"pod": long, "cluster": long}}, is_global=True)
    assert await rig.values(f"{long}.{long}.svc.clusterset.local") == ["10.2.0.1"]


@pytest.mark.parametrize(("options", "count"), [({}, 29), ({"payload": 4096}, 73), ({"over": "tcp"}, 200)])
async def test_large_dns_response_is_truncated_to_transport_size_limit(rig, options, count):
    await rig.service("shop/db", backends={f"10.1.0.{n}": {} for n in range(200)})
    answer = await rig.ask(DB, **options)
    assert (len(answer.answer[0]), bool(answer.flags & dns.flags.TC)) == (count, count < 200)


async def test_dns_name_shared_by_pods_resolves_to_remaining_pods_after_removal(rig):
    for key, address in (("a", "10.1.0.1"), ("b", "10.1.0.2"), ("c", "10.1.0.2")):
        await rig.put(key, pod_records(PodNames("blog", (key, "my_api"), (address,)), "cluster.local"))
    for key, left in (("b", ["10.1.0.1", "10.1.0.2"]), ("a", ["10.1.0.2"]), ("c", [])):
        assert await rig.values(f"{key}.blog.pod.cluster.local")
        await rig.put(key, ())
        assert await rig.values("my_api.blog.pod.cluster.local") == left
    assert (await rig.ask("blog.pod.cluster.local")).rcode() == NXDOMAIN


async def test_unsupported_dns_queries_get_an_error(rig):
    assert (await rig.ask(WEB, use_edns=1)).rcode() == BADVERS
    assert (await rig.ask(WEB, rdclass="CH")).rcode() == REFUSED
    assert (await rig.ask("cluster.local", "AXFR", over="tcp")).rcode() == REFUSED


async def test_restarted_zone_file_writer_keeps_existing_dns_entries(rig):
    rig.writer = ZoneWriter(rig.directory)
    await rig.service(next(f"x/s{n}" for n in range(999) if shard_of(f"x/s{n}") == shard_of("shop/web")), "10.96.0.9")
    assert (await rig.values(WEB), rig.writer.inherited) == (["10.96.0.1"], {"shop/web"})


@pytest.mark.parametrize("content", [b"", b"\x81\xa1k\xc4\x01\xff", b"\x81\xa1k\xc4\x07\x91\x93\xc4\x00\x01\xc4\x00"])
async def test_corrupt_dns_zone_file_leaves_loaded_records_unchanged(rig, content):
    assert await rig.values(WEB) == ["10.96.0.1"]
    shard_paths(rig.directory)[shard_of("shop/web")].write_bytes(content)
    assert await rig.values(WEB) == ["10.96.0.1"]


async def test_failed_dns_zone_file_write_is_reported_and_retried(rig):
    (path := shard_paths(rig.directory)[shard_of("shop/db")]).mkdir()
    await rig.service("shop/db", "10.96.0.2")
    assert "failed to publish DNS names" in rig.writer.error
    path.rmdir()
    await rig.writer.flush()
    assert (await rig.values(DB), rig.writer.error) == (["10.96.0.2"], "")
