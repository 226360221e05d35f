"""Tests the CLI's output: tables, JSON and accompanying hints."""

import json

import pytest

from cilia.cli.commands.arguments import BadNumber, BadPair, parse_count, parse_pair, parse_seconds
from cilia.cli.commands.output import Output, hint_if_slow
from cilia.cli.commands.policy.changes import describe_realisation
from cilia.cli.commands.policy.names import find_key
from cilia.client.formatting import format_age, format_time
from cilia.client.status.agents import describe_staleness
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.realisation import NodeRealised, Realised
from cilia.contracts.tables import Node, PolicyObject, Staleness
from cilia.manifests.documents import describe_enforced_part
from cilia.runtime.errors import BadInput, Unknown
from laboratory.wait import wait_until

print_json, print_table = Output("json").data, Output().table


def test_cli_table_columns_are_as_wide_as_their_widest_cell(capsys: pytest.CaptureFixture[str]) -> None:
    print_table(("name", "id"), [("a", 1), ("longer", 22)], empty="none")
    assert capsys.readouterr().out == "NAME    ID\na       1\nlonger  22\n"


def test_empty_cli_table_prints_nothing_on_stdout(capsys: pytest.CaptureFixture[str]) -> None:
    print_table(("name",), [], empty="no nodes")
    printed = capsys.readouterr()
    assert (printed.out, printed.err) == ("", "no nodes\n")


def test_cli_prints_array_encoded_structs_with_field_names(capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    node = Node(name=NodeName("node1"), ipv4="172.31.0.11", pod_cidrs=("10.244.0.0/26",))
    print_json([node])
    (printed,) = json.loads(capfdbinary.readouterr().out)
    assert printed["name"] == "node1"
    assert printed["pod_cidrs"] == ["10.244.0.0/26"]


def test_json_output_converts_integer_keys_to_strings(capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    print_json({Identity(300): ("k8s:app=web",)})
    assert json.loads(capfdbinary.readouterr().out) == {"300": ["k8s:app=web"]}


async def test_cli_waiting_message_appears_only_for_slow_operations(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with hint_if_slow("quick"):
        pass
    monkeypatch.setattr("cilia.cli.commands.output.SLOW_SECONDS", 0.01)
    said: list[str] = []
    monkeypatch.setattr("cilia.cli.commands.output.inform", said.append)
    with hint_if_slow("slow"), hint_if_slow("a part of it"):
        await wait_until(lambda: said)
    assert (said, capsys.readouterr().err) == (["slow"], "")


def test_rollout_summary_names_slowest_node() -> None:
    nodes = (NodeRealised(NodeName("node1"), 2, 3.0), NodeRealised(NodeName("node2"), 1, 7.25))
    text = describe_realisation(Realised(Revision(15), complete=True, nodes=nodes, storing_milliseconds=1.5))
    assert text == (
        "revision 15 is in effect for 3 endpoints on 2 nodes: median 3.0 ms, 99th percentile 7.2 ms, "
        "slowest 7.2 ms (node2), of which 1.5 ms to store it"
    )


def test_rollout_summary_names_pending_nodes() -> None:
    realised = Realised(Revision(15), complete=False, nodes=(), stragglers=(NodeName("node2"), NodeName("node3")))
    assert describe_realisation(realised) == "revision 15 is NOT in effect yet on node2, node3"


def test_rollout_summary_marks_stale_pending_node() -> None:
    realised = Realised(Revision(15), complete=False, nodes=(), stragglers=(NodeName("node2"), NodeName("node3")))
    text = describe_realisation(realised, {NodeName("node2"): Staleness(10**18)})
    assert text == f"revision 15 is NOT in effect yet on node2 (stale since {format_time(10**18)}), node3"


def test_age_is_formatted_like_kubectl() -> None:
    ages = {-1: "0s", 59.9: "59s", 90: "90s", 1_390: "23m", 7_200: "2h", 7_500: "2h5m", 90_061: "25h", 300_000: "3d"}
    assert {seconds: format_age(seconds) for seconds in ages} == ages


def test_stale_node_message_advises_deletion_only_for_an_unreachable_node() -> None:
    alive, gone = (
        describe_staleness(NodeName("node2"), Staleness(0), 61 * 10**9, is_unreachable=each) for each in (False, True)
    )
    assert alive == "node2 is stale: no heartbeat for 61s. The data plane keeps its last state; check the node's agent"
    assert gone.endswith("It is never removed automatically; 'cilia node delete node2' removes it now")


def test_policy_is_found_by_any_unambiguous_name() -> None:
    document = PolicyObject(kind="NetworkPolicy", namespace="shop", name="db", document="{}")
    known = {
        "NetworkPolicy/shop/db": document,
        "CiliumNetworkPolicy/shop/web": document,
        "NetworkPolicy/shop/web": document,
    }
    assert find_key(known, "shop/db") == find_key(known, "NetworkPolicy/shop/db") == "NetworkPolicy/shop/db"
    with pytest.raises(BadInput, match="shop/web: ambiguous name"):
        find_key(known, "shop/web")
    with pytest.raises(Unknown, match="no policy 'shop/cart'"):
        find_key(known, "shop/cart")


def test_argument_parsers_accept_valid_and_reject_invalid_values() -> None:
    assert parse_pair("app=web=2") == ("app", "web=2")
    assert parse_pair("app=") == ("app", "")
    assert parse_count("3") == 3
    assert parse_seconds("0.5") == 0.5
    for text in ("", "app", "=web"):
        with pytest.raises(BadPair):
            parse_pair(text)
    for text in ("", "0", "-1", "1.5", "x"):
        with pytest.raises(BadNumber):
            parse_count(text)


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("spec.egress[0].toPorts[0].rules", "spec.egress[0] allows no traffic"),
        ("specs[2].ingress[1].fromNodes", "specs[2].ingress[1] allows no traffic"),
        ("spec.egressDeny[0].toGroups", "spec.egressDeny[0] denies all peers on its ports"),
        ("spec.nodeSelector", "its spec selects nothing"),
        ("spec.endpointSelector.matchLabels.node:a", "no pod has a label from this source"),
    ],
)
def test_cli_describes_effect_of_partly_enforced_policy_rule(path: str, expected: str) -> None:
    assert describe_enforced_part(path) == expected
