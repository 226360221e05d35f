"""``cilia apply``, ``delete``, ``validate`` and ``get`` with objects of several kinds."""

import re
import subprocess
import sys

import pytest

from cilia.balancing.parse import parse_objects
from cilia.commands.grammar import OBJECT_KINDS
from cilia.commands.objects.files import MixedManifests
from cilia.contracts.ids import Revision
from cilia.contracts.loadbalancer import ObjectsGot, ServicesChanged
from cilia.contracts.policies import PoliciesChanged
from tests.unit.commands.fake_cluster import REFUSED, FakeCluster
from tests.unit.commands.samples import POLICIES, TEXT

SERVICES = """\
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop, labels: {team: a}}
spec: {type: LoadBalancer, ports: [{name: http, port: 80}]}
---
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: public}
spec: {blocks: [{cidr: 203.0.113.16/28}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, namespace: shop, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: http, port: 8080}]
endpoints: [{addresses: [192.0.2.7]}]
"""
MIXED = f"""{SERVICES}---
apiVersion: cilium.io/v2
kind: CiliumCIDRGroup
metadata: {{name: partners}}
spec: {{externalCIDRs: [198.51.100.0/24]}}
---
{TEXT}"""
WEB, POOL, SLICE = "Service/shop/web", "CiliumLoadBalancerIPPool//public", "EndpointSlice/shop/web-1"
KEYS = ["CiliumCIDRGroup//partners", "CiliumNetworkPolicy/shop/db", WEB, POOL, SLICE]
STORED = ServicesChanged(Revision(8), ())


@pytest.fixture(autouse=True)
def components(cluster: FakeCluster) -> None:
    cluster.tables["policies"] = POLICIES
    cluster.answers["request.loadbalancer.get"] = ObjectsGot(tuple(parse_objects(SERVICES)), has_more=False)
    for call in ("apply", "delete"):
        cluster.answers[f"request.policy.{call}"] = PoliciesChanged(Revision(7), ())
        cluster.answers[f"request.loadbalancer.{call}"] = STORED


def test_every_kind_has_a_name_on_the_command_line() -> None:
    assert {*OBJECT_KINDS.values()} == {*MixedManifests.kinds}


def test_help_lists_the_commands_and_starts_its_examples_with_the_demo(cluster: FakeCluster) -> None:
    commands, examples = cluster.run("--help").out.split("examples:")
    assert {"get", "apply", "delete", "validate", "observe"} <= {*re.findall(r"(?m)(?:^    |\()(\w+)", commands)}
    assert examples.split()[:2] == ["cilia", "demo"]


def test_validate_runs_without_the_datapath_and_the_components() -> None:
    program = (
        "import sys; sys.modules.update(dict.fromkeys(['cilia.datapath', 'services', 'laboratory', 'grpc']));"
        "from cilia.commands.cli import main; sys.exit(main('validate -f - -o name'.split()))"
    )
    assert subprocess.check_output([sys.executable, "-c", program], input=MIXED, text=True).split() == KEYS


@pytest.mark.parametrize("verb", ["apply", "delete", "validate"])
def test_policies_alone_give_the_result_of_the_policy_command(cluster: FakeCluster, verb: str) -> None:
    words = (verb, "-f", "-", "-o", "json")
    run = cluster.run(*words, text=TEXT)
    assert (run.code, run) == (0, cluster.run("policy", *words, text=TEXT))


@pytest.mark.parametrize(
    ("words", "text", "said"),
    [
        ("apply -f -", MIXED.replace("Service", "Servce"), "did you mean Service?"),
        ("apply -f -", MIXED.replace("port: 80}", "port: x}").replace("0/24", "0/99"), "2 errors"),
        ("apply -f -", MIXED.replace("Service", "\uff33\uff45\uff52vice"), "must be one of"),
        ("apply -f - --strict", f"kind: Deployment\n---\n{MIXED}", "Deployment"),
        ("apply -f - --shadow", MIXED, "--shadow: works only for policies"),
        ("delete -f - --clusters all", MIXED, "--clusters: works only for policies"),
        ("delete ippool", "", "specify names"),
        ("delete ippool -f -", MIXED, "not both"),
        ("get", "", "specify either"),
        ("get ipools", "", "did you mean ippools?"),
        ("get pods,svc", "", "must be the only kind"),
        ("get all web", "", "single kind"),
    ],
    ids=lambda value: value[:24],
)
def test_bad_input_is_refused_before_connecting(cluster: FakeCluster, words: str, text: str, said: str) -> None:
    run = cluster.run(*words.split(), text=text)
    assert (run.code, cluster.sessions) == (2, 0)
    assert said in run.err


def test_both_components_check_before_policies_and_then_services_are_stored(cluster: FakeCluster) -> None:
    run = cluster.run("--cluster", "k8s", "apply", "-f", "-", "-o", "json", text=MIXED)
    assert (run.json["policies"]["revision"], run.json["services"]["revision"]) == (7, 8)
    assert "apply them with kubectl" in run.err
    order = [(each.subject.split(".")[1], each.message.dry_run) for each in cluster.requests]
    assert order == [("policy", True), ("loadbalancer", True), ("policy", False), ("loadbalancer", False)]


def test_a_failure_of_the_second_part_names_the_stored_part(cluster: FakeCluster) -> None:
    cluster.answers["request.loadbalancer.apply"] = [STORED, REFUSED]
    run = cluster.run("apply", "-f", "-", text=MIXED)
    assert run.code == 1
    assert "the policies were stored in revision 7" in run.err


def test_a_missing_policy_prevents_the_deletion_of_services(cluster: FakeCluster) -> None:
    assert cluster.run("delete", "-f", "-", text=MIXED).code == 2
    assert not cluster.messages("request.loadbalancer.delete")


@pytest.mark.parametrize(
    ("words", "keys"),
    [
        ("delete -f -", [WEB, POOL, SLICE]),
        ("delete -f - -l team=a", [WEB]),
        ("delete ippool public", [POOL]),
        ("delete ippool gone --ignore-not-found", []),
        ("delete endpointslices --all -n shop", [SLICE]),
        ("delete endpointslices --all", []),
        (f"delete {POOL} {WEB}", [POOL, WEB]),
        ("service delete CiliumLoadBalancerIPPool/public", [POOL]),
    ],
)
def test_only_the_selected_objects_are_deleted(cluster: FakeCluster, words: str, keys: list[str]) -> None:
    assert cluster.run(*words.split(), text=SERVICES).code == 0
    assert [key for each in cluster.messages("request.loadbalancer.delete") for key in each.keys] == keys
    assert not cluster.messages("request.policy.delete")


def test_a_list_of_several_kinds_in_a_namespace_omits_clusterwide_objects(cluster: FakeCluster) -> None:
    assert [each["key"] for each in cluster.run("get", "svc,ippools", "-n", "shop", "-o", "json").json] == [WEB]


def test_an_old_loadbalancer_is_reported_instead_of_an_incomplete_list(cluster: FakeCluster) -> None:
    cluster.answers["request.loadbalancer.get"] = ObjectsGot(())
    run = cluster.run("get", "all")
    assert (run.code, run.out, "too old" in run.err) == (1, "", True)
