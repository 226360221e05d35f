"""Builds the ConfigMaps and Secrets that a kustomization generates."""

import os
import re
from typing import Final

from cilia.manifests.documents import Field, Value
from cilia.migration.fields import child, list_at, source_of, text_at, with_value
from cilia.migration.gitops.repository import Reader, join

_KEY_RE: Final = re.compile(r"[\w.-]+")


def generate_config_map(at: Field, reader: Reader) -> Field:
    """Return the ConfigMap of an entry of ``configMapGenerator``, without a hash in its name."""
    data: dict[str, Value] = {}
    for each in filter(text_at, (*list_at(at, "envs"), child(at, "env"))):
        lines = map(str.lstrip, (reader.text(each, text_at(each)) or "").splitlines())
        data |= (line.partition("=")[::2] for line in lines if line and not line.startswith("#"))
    for each in list_at(at, "literals"):
        key, _, value = text_at(each).partition("=")
        data[key] = value[1:-1] if value[:1] + value[-1:] in ('""', "''") else value
    for each in list_at(at, "files"):
        key, _, path = text_at(each).rpartition("=")
        if (text := reader.text(each, path)) is not None:
            data[key or os.path.basename(path)] = text
    for key in [each for each in data if not _KEY_RE.fullmatch(each)]:
        reader.fail(source_of(at), "a key of the ConfigMap has characters other than letters, digits and -._")
        del data[key]
    metadata: dict[str, Value] = {key: text_at(at, key) for key in ("name", "namespace")}
    return with_value(at, {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})


def find_generated_file(config_map: Field, key: str, reader: Reader) -> str:
    """Return the file from which a ConfigMap's key is generated, or the empty string."""
    source = config_map.document.source
    documents = reader.documents(source) if config_map.path.startswith("configMapGenerator[") else []
    for entry in (
        each for at in documents for each in list_at(at, "configMapGenerator") if each.path == config_map.path
    ):
        for name, _, path in (text_at(each).rpartition("=") for each in list_at(entry, "files")):
            if (name or os.path.basename(path)) == key:
                return join(os.path.dirname(source), path)
    return ""
