"""The AsyncAPI document is current, and has every subject that users may use."""

import json
import re
from typing import get_args, get_origin

import msgspec
import pytest

from cilia.contracts.permissions import is_inbox, of_admin, of_observer
from cilia.contracts.subjects import Subjects
from laboratory.asyncapi import BusDocument
from tests.unit.contracts.drawing import sample_of
from tools.reference import asyncapi
from tools.reference.contracts import match_subjects


@pytest.fixture(scope="module")
def document():
    return BusDocument()


def test_asyncapi_document_is_up_to_date():
    assert asyncapi.FILE.read_text().splitlines() == asyncapi.render().splitlines(), "run `make reference`"


@pytest.mark.parametrize("permissions_of", [of_admin, of_observer])
def test_asyncapi_document_has_an_operation_for_each_nats_permission_of_users(document, permissions_of):
    for action, patterns in zip(("receive", "send"), permissions_of(Subjects("x"), "x"), strict=True):
        names = (name for name, each in document.operations.items() if each["action"] == action)
        subjects = [re.sub(r"{\w+}", "x", document.addresses[name]) for name in names]
        missing = [
            each for each in patterns if not is_inbox(each) and not any(map(match_subjects([each]).fullmatch, subjects))
        ]
        assert not missing, "declare these in cilia/contracts/channels.py"


def test_asyncapi_document_uses_every_kind_of_subject_even_if_a_wildcard_permits_it(monkeypatch):
    built = set()

    class Recording:
        def __getattr__(self, name):
            built.add(name)
            return getattr(Subjects("x"), name)

    monkeypatch.setattr(asyncapi, "_SUBJECTS", Recording())
    asyncapi.list_operations()
    assert {name for name in vars(Subjects) if name[0] != "_"} - built == {"every", "asked_node"}


def test_every_asyncapi_operation_and_schema_has_a_description(document):
    described = document.operations | json.loads(asyncapi.FILE.read_text())["components"]["schemas"]
    assert [name for name, each in described.items() if not each["description"]] == []


def test_sample_of_each_json_request_and_reply_matches_its_asyncapi_schema(document):
    def sample(kind):
        return json.loads(msgspec.json.encode(sample_of(kind)))

    for each in asyncapi.list_operations():
        if each.content_type == asyncapi.JSON:
            assert document.find_errors(each.name, sample(each.message)) == []
            for result in (kind for kind in get_args(each.reply) if not get_origin(kind)):
                assert document.find_errors(each.name, {"ok": sample(result)}, is_reply=True) == []


@pytest.mark.parametrize("payload", [{}, {"text": 7}, {"text": "", "dryRun": True}])
def test_asyncapi_check_rejects_missing_mistyped_and_undocumented_fields(document, payload):
    assert document.find_errors("policy.apply", payload)
