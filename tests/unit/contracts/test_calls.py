"""The declared calls and tables agree with the handlers and with the NATS permissions."""

from collections import Counter
from functools import cache
from pathlib import Path

import pytest

from cilia.contracts import ipam
from cilia.contracts.calls import AGENTS, Call
from cilia.contracts.catalog import all_calls, all_tables
from cilia.contracts.messages import Empty
from cilia.contracts.permissions import of_agent, on_the_bus
from cilia.contracts.principals import read_principal
from cilia.contracts.replicas import KUBERNETES_UP_TO_DATE
from cilia.contracts.subjects import Subjects
from cilia.contracts.tables import Readers, Table
from tools.interface.services import find_handlers
from tools.reference.contracts import may_call, read_declarations
from tools.tree import ROOT

SUBJECTS = Subjects("c")
PREFIX = "cilia.v1.c."
GRANTED = [line.split() for line in Path(__file__).with_name("permissions.txt").read_text().splitlines()]
"""Principal, direction and subjects, as commit 3e682a4f grants them."""


def handlers_in(folder):
    paths = (ROOT / folder).rglob("*.py")
    return {each for path in paths for each in find_handlers(path.relative_to(ROOT), path.read_text())}


@pytest.mark.parametrize("component", sorted({str(call.component) for call in all_calls()}))
def test_component_handles_exactly_its_declared_rpcs(component):
    # up-to-date is a plain subscription, because a replica that lags must not reply.
    calls = [call for call in all_calls() if call.component == component and call != KUBERNETES_UP_TO_DATE]
    declared = {(call.name, call.request) for call in calls}
    own = handlers_in(f"services/{component}")
    assert own - declared == set()
    assert declared - own - library_handlers() == set()


@cache
def library_handlers():
    return handlers_in("cilia")


def test_every_shared_library_rpc_handler_has_an_rpc_declaration():
    assert library_handlers() <= {(call.name, call.request) for call in all_calls()}


def test_no_rpc_or_state_table_is_declared_twice():
    counts = Counter((getattr(each, "component", type(each)), each.name) for each, _, _ in read_declarations())
    assert [name for name, count in counts.items() if count > 1] == []


def test_every_rpc_with_an_empty_request_has_its_own_docstring():
    undescribed = (each for each, _, text in read_declarations() if isinstance(each, Call) and not text)
    assert [call.name for call in undescribed if call.request is Empty] == []


def test_nats_permissions_allow_every_declared_rpc_caller():
    assert [(role, call.name) for call in all_calls() for role in call.callers if not may_call(role, call)] == []


@pytest.mark.parametrize("line", GRANTED, ids=lambda line: "-".join(line[:2]))
def test_nats_permissions_still_allow_subjects_used_by_older_releases(line):
    principal, direction, *subjects = line
    derived = getattr(on_the_bus(SUBJECTS, read_principal(principal)), direction)
    assert set(subjects) <= {each.removeprefix(PREFIX) for each in derived}


def test_new_rpc_or_state_table_grants_agent_only_nats_subjects_of_its_node(monkeypatch):
    before = of_agent(SUBJECTS, "n1")
    monkeypatch.setattr("cilia.contracts.permissions.all_calls", all_calls.__wrapped__)
    monkeypatch.setattr("cilia.contracts.permissions.all_tables", all_tables.__wrapped__)
    declarations = {
        "OPEN_CALL": Call("mesh", "open", ipam.Heartbeat, Empty, AGENTS),
        "CLOSED_CALL": Call("mesh", "closed", Empty, Empty),
        "OPEN_TABLE": Table("open", "mesh", str, str, str, Readers.OWN_NODE),
        "CLOSED_TABLE": Table("closed", "mesh", str, str),
    }
    for name, declaration in declarations.items():
        monkeypatch.setattr(ipam, name, declaration, raising=False)
    after = of_agent(SUBJECTS, "n1")
    assert {*after.publish} - {*before.publish} == {f"{PREFIX}request.mesh.open.n1", f"{PREFIX}snapshot.open.n1"}
    assert {*after.subscribe} - {*before.subscribe} == {f"{PREFIX}delta.open.n1"}
