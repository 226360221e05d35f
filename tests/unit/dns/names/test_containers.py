"""The resolver's settings, and the names and the resolv.conf of containers."""

import json

import pytest
from msgspec.structs import replace

from cilia.contracts.pod_names import POD_NAMES, PodNames
from cilia.contracts.tables import Endpoint
from cilia.dns.resolv_conf import ResolvConf, parse_resolv_conf
from cilia.docker.containers import COMPOSE, aliases_of
from cilia.errors import BadConfig
from services.agent.config import Config
from services.agent.lb.names.settings import NamesConfig
from services.agent.pods.cni.resolver import set_resolver
from services.agent.pods.workloads.settings import KubernetesConfig
from services.agent.preflight.firewall import Table, judge
from services.identity.endpoints import EndpointIndex

WANTED = ResolvConf(("10.1.0.1",), ("shop.svc.cluster.local",), ("ndots:5",))
ENABLED = {"node": "n", "ipv4": "192.0.2.1", "names": NamesConfig(enabled=True)}


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("domain", "Cluster.Local."),
        ("upstreams", ("dns.test",)),
        ("upstreams", ("none", "192.0.2.1")),
        ("upstreams", ("192.0.2.1:0",)),
        ("resolv_conf", ""),
        ("port", 30_053),
    ],
)
def test_a_bad_setting_is_refused_by_name(field, value):
    with pytest.raises(BadConfig, match=rf"names\.{field}"):
        NamesConfig(**{field: value})


def test_upstreams_may_have_ports():
    config = NamesConfig(upstreams=("2001:db8::53", "[::1]:54", "192.0.2.1:55"))
    assert config.servers == (("2001:db8::53", 53), ("::1", 54), ("192.0.2.1", 55))


def test_the_resolver_is_refused_under_kubernetes():
    with pytest.raises(BadConfig, match="CoreDNS"):
        Config(**ENABLED, kubernetes=KubernetesConfig(enabled=True))


@pytest.mark.parametrize(("protocol", "is_blocked"), [("udp", True), ("th", False)])
def test_the_firewall_check_needs_the_resolvers_port_for_both_transports(protocol, is_blocked):
    findings = judge(Config(**ENABLED), [Table("filter", {"input"}, [(protocol, range(53, 54))])])
    assert ("resolver" in str(list(findings))) == is_blocked


def test_only_the_regular_containers_of_a_compose_service_get_its_name():
    labels = {f"{COMPOSE}service": "My_API", f"{COMPOSE}config-hash": "1"}
    assert aliases_of("c", labels, {}) == ("c", "my_api")
    assert aliases_of("c", labels | {f"{COMPOSE}oneoff": "True"}, {}) == ("c",)
    assert aliases_of("c", labels, image_labels=labels) == ("c",)


def test_the_table_has_only_named_pods_of_the_local_cluster():
    index, row = EndpointIndex(), Endpoint("n", 1, 300, "10.1.0.2", namespace="shop", dns_names=("db",))

    def rows_after(**changed):
        return [each.row for each in index.put(replace(row, **changed), 1) if each.table is POD_NAMES]

    assert rows_after(node="west/n") == rows_after(dns_names=()) == []
    assert rows_after() == [PodNames("shop", ("db",), ("10.1.0.2",))]
    assert rows_after(dns_names=()) == [None]


def test_a_containers_own_search_domains_and_options_are_kept():
    own = parse_resolv_conf("nameserver 192.0.2.1\nsearch corp.test .\noptions ndots:2 edns0\n")
    expected = ResolvConf(WANTED.nameservers, (*WANTED.search, "corp.test"), ("ndots:2", "edns0"))
    assert parse_resolv_conf(WANTED.extended(own).text()) == expected


@pytest.mark.parametrize("link", ["etc", "etc/resolv.conf", None])
def test_the_hook_writes_no_host_file_through_an_images_link_or_rootfs(tmp_path, link):
    bundle, host = tmp_path / "store/overlay-containers/id/userdata", tmp_path / "host"
    root = tmp_path / "store/merged" if link else host
    bundle.mkdir(parents=True)
    (bundle / "config.json").write_text(json.dumps({"root": {"path": str(root)}}))
    (host / "etc").mkdir(parents=True)
    (host / "etc/resolv.conf").write_text("untouched")
    if link:
        (root / link).parent.mkdir(parents=True)
        (root / link).symlink_to(host / link)
    set_resolver(bundle, WANTED, previous=None)
    assert (host / "etc/resolv.conf").read_text() == "untouched"
