"""Converts Hubble's static and dynamic exporters to the chart's values ``hubbleExport``."""

import json
from collections.abc import Callable, Sequence
from posixpath import dirname
from typing import Final

from cilia.contracts.migration import Support
from cilia.manifests.documents import Document, Field, Value
from cilia.manifests.errors import BadPolicy
from cilia.migration.fields import is_object, text_at, values_at
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import boolean, is_unset, matching, number, object_name, read_list
from cilia.migration.variables import describe_unresolved
from cilia.runtime.errors import BadInput

STATIC_KEY: Final = "hubble.export.static"
DEFAULT_PATH: Final = "/var/run/cilium/hubble/events.log"
read_path: Final = matching(
    r"stdout|(/[\w@-][\w.@-]*){3,}", "stdout, or an absolute path below two or more directories"
)
_CONFIG_MAP_PATH: Final = "hubble-export-file-path"
"""In ``cilium-config``, a path turns the exporter on."""
CONFIG_MAP_KEY: Final = "hubble.export.dynamic.config.configMapName"
_SWITCH: Final = "hubble.export.dynamic.enabled"
_CONTENT: Final = "hubble.export.dynamic.config.content"
_CREATE: Final = "hubble.export.dynamic.config.createConfigMap"
_FLAG: Final = "hubble-flowlogs-config-path"
"""In ``cilium-config``, a path turns the exporter on."""
_DEFAULTS: Final = {"fileMaxSizeMb": 10, "fileMaxBackups": 5, "fileCompress": False, "aggregationInterval": "0s"}
_SHARED: Final = {"fileMaxSizeMb": number(0, 1 << 20), "fileMaxBackups": number(0, 10_000), "fileCompress": boolean}
"""Values of older charts below ``hubble.export``, which override those of each export."""


def convert_flow_export(to: Conversion) -> None:
    """Convert the exporter. An invalid value keeps it off, so that it cannot export too much."""
    switch = f"{STATIC_KEY}.enabled"
    if not (to.read(switch, boolean, False) or to.read(_CONFIG_MAP_PATH, str, "")):
        return
    readers: dict[str, Callable[[Value], object]] = {
        "filePath": read_path,
        "fileMaxSizeMb": number(1, 1 << 20),
        "fileMaxBackups": number(0, 10_000),
        "fileCompress": boolean,
        "allowList": _read_filters,
        "denyList": _read_filters,
        "fieldMask": _read_mask,
    }
    sources = {
        f"hubble.export.{name}": name for name in ("fileMaxSizeMb", "fileMaxBackups", "fileCompress")
    }  # older charts
    sources |= {f"{STATIC_KEY}.{name}": name for name in readers} | {_CONFIG_MAP_PATH: "filePath"}
    to.write("hubbleExport.filePath", DEFAULT_PATH)
    invalid = []
    for key, name in sources.items():
        if (value := to.read(key, readers[name], None)) is not None:
            to.write(f"hubbleExport.{name}", value, key)
        elif key in to.findings:
            invalid.append(to.installation.given[key].name)
    if invalid:
        to.report(switch, Support.UNSUPPORTED, f"the export stays off until you correct {', '.join(invalid)}")
    to.write("hubbleExport.enabled", not invalid, switch)


def _read_filters(value: Value) -> list[str]:
    from cilia.flows.hubble.json_lines import read_filters  # protobuf is slow to import

    given = value if isinstance(value, list) else [value]
    texts = [each if isinstance(each, str) else json.dumps(each) for each in given]
    read_filters(" ".join(texts))
    return texts


def _read_mask(value: Value) -> list[str]:
    from cilia.flows.hubble.masks import read_mask

    paths = read_list(value)
    try:
        read_mask(paths)
    except BadInput as error:
        raise ValueError(str(error)) from error
    return paths


def convert_dynamic_export(to: Conversion, objects: Sequence[Field]) -> None:
    """Convert the exports. An invalid one keeps all of them off, as it would in the agent."""
    switch = _SWITCH if to.read(_SWITCH, boolean, False) else _FLAG if to.read(_FLAG, str, "") else ""
    if not switch:
        return
    from cilia.flows.hubble.dynamic_exports import STDOUT, read_exports  # protobuf is slow to import

    name, creates = to.read(CONFIG_MAP_KEY, object_name, "cilium-flowlog-config"), to.read(_CREATE, boolean, True)
    try:
        listed = _read_values(to) if switch == _SWITCH and creates else _read_config_map(to, name, objects)
        if advice := describe_unresolved(listed.value):
            raise ValueError(advice)
        exports = read_exports(listed, taken_path=_static_file(to))
        directories = sorted({_directory_of(each.path) for each in exports if each.path != STDOUT})
    except (BadPolicy, ValueError) as error:
        reason = error.without_place if isinstance(error, BadPolicy) else error
        to.report(switch, Support.UNSUPPORTED, f"the dynamic exports are not converted: {reason}")
        return
    if creates:
        to.write("hubbleExport.dynamic.content", [*map(_without_defaults, listed.items())], _CONTENT)
    else:
        to.report(switch, Support.DIFFERENT, f"create the ConfigMap {name} in Cilia's namespace")
        to.write("hubbleExport.dynamic.createConfigMap", False, _CREATE)
        to.write("hubbleExport.dynamic.configMapName", name, CONFIG_MAP_KEY)
    if directories:
        to.write("hubbleExport.dynamic.directories", directories)
    to.write("hubbleExport.dynamic.enabled", True, switch)


def _read_values(to: Conversion) -> Field:
    given = to.installation.given.get(_CONTENT)
    content: Value = given.value or [] if given else [{"name": "all", "filePath": DEFAULT_PATH}]
    shared = {name: to.read(f"hubble.export.{name}", reader, None) for name, reader in _SHARED.items()}
    if isinstance(content, list):
        overrides = {name: value for name, value in shared.items() if value is not None}
        content = [each | overrides if isinstance(each, dict) else each for each in content]
    return Field(Document(to.installation.source), "content", content)


def _read_config_map(to: Conversion, name: str, objects: Sequence[Field]) -> Field:
    from cilia.flows.hubble.dynamic_exports import find_exports

    for at in objects:
        if is_object(at, "ConfigMap", name) and text_at(at, "metadata", "namespace") in ("", to.installation.namespace):
            return find_exports(text_at(at, "data", "flowlogs.yaml"), name)
    raise ValueError(f"the ConfigMap {name} was not found; add its manifest to the check")


def _static_file(to: Conversion) -> str:
    static = to.values.get("hubbleExport", {})
    return static["filePath"] if static.get("enabled") and static["filePath"] != "stdout" else ""


def _directory_of(path: str) -> str:
    try:
        return dirname(read_path(path))
    except ValueError as error:
        raise ValueError(f"filePath {path!r} {error}") from error


def _without_defaults(at: Field) -> dict[str, Value]:
    return {
        name: value for name, value in values_at(at).items() if not is_unset(value) and value != _DEFAULTS.get(name)
    }
