"""Checks messages against docs/reference/asyncapi.json, without Cilia's own types."""

import json
import re
from pathlib import Path
from typing import Any

from jsonschema import Draft7Validator


def _close(schema: dict[str, Any]) -> dict[str, Any]:
    """Forbid the further fields that the document permits for the sake of later releases."""
    if schema.get("type") in ("object", "array"):
        return {"additionalProperties": False, "additionalItems": False} | schema
    return schema


class BusDocument:
    """The published AsyncAPI document. A message with an undocumented field is invalid."""

    def __init__(self) -> None:
        text = (Path(__file__).parents[1] / "docs/reference/asyncapi.json").read_text()
        self._document = json.loads(text, object_hook=_close)
        self._validator = Draft7Validator(self._document)
        self.operations: dict[str, Any] = self._document["operations"]
        self.addresses: dict[str, str] = {
            name: self._resolve(each["channel"])["address"] for name, each in self.operations.items()
        }
        self._patterns = {
            name: re.compile(re.sub(r"\\{\w+\\}", "[^.]+", re.escape(address)))
            for name, address in self.addresses.items()
        }

    def _resolve(self, reference: dict[str, str]) -> Any:
        found = self._document
        for step in reference["$ref"].split("/")[1:]:
            found = found[step]
        return found

    def find_operation(self, subject: str) -> str:
        """Return the name of a subject's operation; empty if the document has none."""
        return next((name for name, pattern in self._patterns.items() if pattern.fullmatch(subject)), "")

    def find_errors(self, operation: str, payload: object, *, is_reply: bool = False) -> list[str]:
        """Return why a decoded message does not match its schema."""
        (message,) = (self.operations[operation]["reply"] if is_reply else self.operations[operation])["messages"]
        errors = self._validator.evolve(schema=self._resolve(message)["payload"]).iter_errors(payload)
        return [f"{operation} {each.json_path}: {each.message:.300}" for each in errors]
