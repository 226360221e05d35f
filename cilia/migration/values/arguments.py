"""Reads the arguments and variables of Cilium's containers, which override ``cilium-config``."""

import re
from typing import Final

from cilia.manifests.documents import Value
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import read_list

_FLAG: Final = re.compile(r"--([a-z][a-z0-9-]*)(?:[= ](.*))?", re.DOTALL)
_API_SERVER: Final = {"KUBERNETES_SERVICE_HOST": "k8sServiceHost", "KUBERNETES_SERVICE_PORT": "k8sServicePort"}
_OWN_FLAGS: Final = ("--config-dir=/tmp/cilium/config-map", "--debug=$(CILIUM_DEBUG)")
_OWN_VARIABLES: Final = ("CILIUM_K8S_NAMESPACE", "CILIUM_CLUSTERMESH_CONFIG", "CILIUM_DEBUG")
"""Cilium's chart always sets these."""


def adopt_arguments(to: Conversion) -> None:
    """Add each variable and argument to the installation's values, in rising precedence."""
    for name, reader in (("extraEnv", _read_variables), ("extraArgs", _read_flags)):
        for key in (f"operator.{name}", name):
            for flag, value in to.read(key, reader, dict[str, str]()).items():
                to.installation.set_flag(flag, value, to.installation.given[key].source)
            to.accept("each of Cilium's options in it has its own finding", key)


def _read_flags(value: Value) -> dict[str, str]:
    flags, waiting = dict[str, str](), ""
    for word in (each for each in read_list(value, r"\s+") if each not in _OWN_FLAGS):
        if found := _FLAG.fullmatch(word):
            if found[1] in flags:
                raise ValueError(f"--{found[1]} is given twice; join its values")
            flags[found[1]], waiting = ("true", found[1]) if found[2] is None else (found[2], "")
        elif waiting and word not in ("true", "false"):  # a boolean flag takes no separate value
            flags[waiting], waiting = word, ""
        else:
            raise ValueError("must be flags such as --name=value")
    return flags


def _read_variables(value: Value) -> dict[str, str]:
    flags = {}
    for each in value if isinstance(value, list) else [None]:
        if not isinstance(each, dict):
            raise ValueError("must be a list of variables")
        name = str(each.get("name"))
        if name in _API_SERVER and "value" in each:
            flags[_API_SERVER[name]] = str(each["value"])
        elif name.startswith("CILIUM_") and name not in _OWN_VARIABLES:
            if "valueFrom" in each:
                raise ValueError(f"{name} takes its value from another object")
            flags[name.removeprefix("CILIUM_").lower().replace("_", "-")] = str(each.get("value", ""))
    return flags
