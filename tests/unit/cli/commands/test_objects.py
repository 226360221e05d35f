"""``cilia apply``, ``delete``, ``validate`` and ``get`` with objects of several kinds."""

import re
import subprocess
import sys

import pytest

from cilia.cli.commands.grammar import OBJECT_KINDS
from cilia.cli.commands.objects.files import MixedManifests
from cilia.contracts.ids import Revision
from cilia.contracts.loadbalancer import ObjectsGot, ServicesChanged
from cilia.contracts.policies import PoliciesChanged
from cilia.model.balancing.parse import parse_objects
from tests.unit.cli.commands.fake_cluster import REFUSED, FakeCluster
from tests.unit.cli.commands.samples import POLICIES, TEXT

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


def test_every_resource_kind_has_a_cli_name() -> None:
    assert {*OBJECT_KINDS.values()} == {*MixedManifests.kinds}


def test_cli_help_examples_start_with_demo_command(cluster: FakeCluster) -> None:
    commands, examples = cluster.run("--help").out.split("examples:")
    assert {"get", "apply", "delete", "validate", "observe"} <= {*re.findall(r"(?m)(?:^    |\()(\w+)", commands)}
    assert examples.split()[:2] == ["cilia", "demo"]


def test_cilia_validate_needs_no_datapath_or_control_plane_components() -> None:
    program = (
        "import sys; sys.modules.update(dict.fromkeys(['cilia.kernel.datapath', 'services', 'laboratory', 'grpc']));"
        "from cilia.cli.commands.cli import main; sys.exit(main('validate -f - -o name'.split()))"
    )
    assert subprocess.check_output([sys.executable, "-c", program], input=MIXED, text=True).split() == KEYS


@pytest.mark.parametrize("verb", ["apply", "delete", "validate"])
def test_generic_resource_command_with_only_policies_behaves_like_policy_subcommand(
    cluster: FakeCluster, verb: str
) -> None:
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
        ("delete -f - --clusters all --otlp x", MIXED, "cannot be combined with --clusters"),
        ("delete ippool", "", "specify names"),
        ("delete ippool -f -", MIXED, "not both"),
        ("get", "", "specify either"),
        ("get ipools", "", "did you mean ippools?"),
        ("get pods,svc", "", "must be the only kind"),
        ("get all web", "", "single kind"),
    ],
    ids=lambda value: value[:24],
)
def test_resource_commands_reject_invalid_input_before_connecting(
    cluster: FakeCluster, words: str, text: str, said: str
) -> None:
    run = cluster.run(*words.split(), text=text)
    assert (run.code, cluster.sessions) == (2, 0)
    assert said in run.err


def test_cilia_apply_validates_all_objects_then_stores_policies_before_services(cluster: FakeCluster) -> None:
    run = cluster.run("--cluster", "k8s", "apply", "-f", "-", "-o", "json", text=MIXED)
    assert (run.json["policies"]["revision"], run.json["services"]["revision"]) == (7, 8)
    assert "apply them with kubectl" in run.err
    check, *changes = cluster.requests
    assert check.subject == "request.policy.hosts"  # host policies may use the CIDR group
    order = [(each.subject.split(".")[1], each.message.dry_run) for each in changes]
    assert order == [("policy", True), ("loadbalancer", True), ("policy", False), ("loadbalancer", False)]


def test_failed_service_apply_reports_already_stored_policies(cluster: FakeCluster) -> None:
    cluster.answers["request.loadbalancer.apply"] = [STORED, REFUSED]
    run = cluster.run("apply", "-f", "-", text=MIXED)
    assert run.code == 1
    assert "the policies were stored in revision 7" in run.err


def test_cilia_delete_deletes_no_services_if_a_given_policy_is_missing(cluster: FakeCluster) -> None:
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
def test_cilia_delete_deletes_only_selected_objects(cluster: FakeCluster, words: str, keys: list[str]) -> None:
    assert cluster.run(*words.split(), text=SERVICES).code == 0
    assert [key for each in cluster.messages("request.loadbalancer.delete") for key in each.keys] == keys
    assert not cluster.messages("request.policy.delete")


def test_cilia_get_of_several_kinds_in_namespace_omits_clusterwide_objects(cluster: FakeCluster) -> None:
    assert [each["key"] for each in cluster.run("get", "svc,ippools", "-n", "shop", "-o", "json").json] == [WEB]
