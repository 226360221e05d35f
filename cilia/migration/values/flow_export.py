"""Converts Hubble's static exporter to the chart's values ``hubbleExport``."""

import json
from collections.abc import Callable
from typing import Final

from cilia.contracts.migration import Support
from cilia.manifests.documents import Value
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import boolean, matching, number, read_list
from cilia.runtime.errors import BadInput

STATIC_KEY: Final = "hubble.export.static"
DEFAULT_PATH: Final = "/var/run/cilium/hubble/events.log"
read_path: Final = matching(
    r"stdout|(/[\w@-][\w.@-]*){3,}", "stdout, or an absolute path below two or more directories"
)
_CONFIG_MAP_PATH: Final = "hubble-export-file-path"
"""In ``cilium-config``, a path turns the exporter on."""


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
