"""AsyncAPI's own parser accepts the document. It runs without a network."""

import json
import re

from tools.reference.asyncapi import FILE

OFFLINE = ("unshare", "--net")


def test_asyncapi_parser_accepts_the_document_without_warnings(run_script):
    text = FILE.read_text()
    assert set(re.findall(r'"\$ref": "(..)', text)) == {"#/"}
    parsed = run_script(OFFLINE, "parse.js", text=text)
    assert parsed["problems"] == []
    assert sorted(parsed["operations"]) == sorted(json.loads(text)["operations"])


def test_asyncapi_parser_rejects_an_invalid_payload_schema(run_script):
    document = json.loads(FILE.read_text())
    for section in ("channels", "operations"):
        document[section] = {"drift": document[section]["drift"]}
    document["components"]["schemas"]["ForeignChange"]["type"] = "record"
    parsed = run_script(OFFLINE, "parse.js", text=json.dumps(document))
    assert any("ForeignChange" in each for each in parsed["problems"])
