"""Tests that the web page and its Python server agree on message fields, and that packages are
pinned.
"""

import json
import re

from cilia.contracts import realisation
from cilia.model.policy.observed import comparison
from services.hubble.web import messages
from tools.tree import ROOT


def test_server_sends_every_field_that_web_ui_reads() -> None:
    structs = vars(realisation) | vars(comparison) | vars(messages)
    interfaces = dict(re.findall(r"interface (\w+) \{(.*?)\}", (ROOT / "web/src/messages.ts").read_text(), re.S))
    assert "Update" in interfaces
    for name, body in interfaces.items():
        assert {*re.findall(r"(\w+):", body)} <= {*structs[name].__struct_fields__}, name


def test_npm_packages_are_pinned_by_hash_without_registry_url() -> None:
    _, *packages = json.loads((ROOT / "web/package-lock.json").read_text())["packages"].values()
    assert {("integrity" in each, "resolved" in each) for each in packages} == {(True, False)}
