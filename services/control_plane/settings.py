"""The settings of ``cilia-control-plane``, and their division among its components.

From lowest to highest priority, a component's settings come from: its configuration file, variables
for all components, its own variables, flags for all components, and its own flags.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from importlib import import_module
from typing import Any, Final

from msgspec import Struct

from cilia.contracts.names import suggest
from cilia.runtime.configuration.config import (
    Secret,
    Setting,
    Value,
    Values,
    load,
    merge_layers,
    settings_of,
)
from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.diagnostics.metrics_tls import MetricsTls
from cilia.runtime.errors import BadConfig, BadInput
from cilia.runtime.process.epochs import per_epoch

PLACEHOLDER: Final = "{component}"
_FILE: Final = Setting(("config",), str, "")
_LISTEN: Final = "telemetry.listen"
"""Without a component's name, this setting belongs to the process: an address has one listener."""
REQUIRED: Final = ("ipam", "identity", "policy", "loadbalancer", "recorder", "operator")
COMPONENTS: Final = (*REQUIRED, "kubernetes", "mesh", "hubble")


class ProcessTelemetry(MetricsTls, frozen=True, kw_only=True):
    """Metrics and the health check of the whole process."""

    listen: str = ""
    """Address that serves ``/metrics`` and ``/healthz`` of all components together, as
    ``host:port``. If empty, they are not served.
    """


class Config(Struct, frozen=True, kw_only=True):
    """Runs several control-plane components in one process. It also takes their flags and
    variables: ``--log-level`` and ``CILIA_LOG_LEVEL`` apply to every component with that setting,
    ``--ipam.log-level`` and ``CILIA_IPAM__LOG_LEVEL`` only to ipam. In their values,
    ``{component}`` stands for the component's name. Files hold only the settings of components,
    as in ``--config /etc/cilia/{component}.toml``. ``--ipam.help`` lists the settings of ipam.
    """

    components: tuple[str, ...] = REQUIRED
    """Components to run. ``kubernetes``, ``mesh`` and ``hubble`` can be added. A default component
    that is left out must run in another process.
    """
    log: LogConfig = LogConfig()
    telemetry: ProcessTelemetry = ProcessTelemetry()

    def __post_init__(self) -> None:
        choices = f"choose from {', '.join(COMPONENTS)}"
        for name in self.components or ("",):
            if name not in COMPONENTS:
                raise BadConfig("components", name, reason=f"no such component; {choices}")
            if self.components.count(name) > 1:
                raise BadConfig("components", name, reason="is listed twice")


@dataclass(frozen=True, slots=True)
class Component:
    """A component's entry point and its configuration."""

    name: str
    run: Callable[[Any], Awaitable[None]]
    config: Any


@dataclass(frozen=True, slots=True)
class ProcessPlan:
    """The configured components, and the settings that remain for the process."""

    components: tuple[Component, ...]
    process_flags: tuple[str, ...]
    component_variables: frozenset[str]
    """Names of the variables that only components read."""


def read_plan(argv: Sequence[str], environment: Mapping[str, str]) -> ProcessPlan:
    """Import the selected components and read their settings. Print help and exit if asked to.

    Raises:
        BadConfig, BadInput: A setting is invalid, or no selected component has a flag.
    """
    flags, own = _split_flags(argv), tuple(settings_of(Config))
    own_flags = tuple(f"{each.flag}={flags[each.flag]}" for each in own if each.flag in flags)
    own_variables = {each.variable: environment[each.variable] for each in own if each.variable in environment}
    config = load(Config, own_flags, own_variables)
    reader = _Reader(flags, environment)
    components = tuple(map(reader.read, config.components))
    known = reader.known | {each.flag for each in own}
    for flag in flags:
        if flag not in known:
            raise BadInput(flag, _explain_unknown(flag, config.components, known))
    _check_listeners(config, components)
    return ProcessPlan(components, own_flags, frozenset(known.intersection(environment).difference(own_variables)))


def _import(name: str) -> Any:
    """Import a component on demand, so that an unused one takes no memory."""
    return import_module(f"services.{name}.__main__")


def _split_flags(argv: Sequence[str]) -> dict[str, str]:
    flags, words = {}, iter(argv)
    for word in words:
        if word in ("-h", "--help"):
            load(Config, ["--help"], program="cilia-control-plane")
        if word.endswith(".help") and (name := word.removeprefix("--").removesuffix(".help")) in COMPONENTS:
            load(_import(name).Config, ["--help"], program=f"cilia-{name}")
        flag, has_value, value = word.partition("=")
        if not flag.startswith("--"):
            raise BadInput(word, "expected a flag, such as --components; see --help")
        if not has_value and (value := next(words, "--")).startswith("--"):
            raise BadInput(flag, "expected a value; see --help")
        flags[flag] = value
    return flags


class _Reader:
    """Reads components' settings, and collects the flags and variables that they accept."""

    def __init__(self, flags: Mapping[str, str], environment: Mapping[str, str]) -> None:
        self._sources = (("environment", environment), ("environment", environment), ("flag", flags), ("flag", flags))
        self.known: set[str] = set()

    def read(self, name: str) -> Component:
        module = _import(name)
        layers: list[Values] = [{} for _ in self._sources]
        for setting in (_FILE, *settings_of(module.Config)):
            for layer, (kind, given), key in zip(layers, self._sources, _setting_names(setting, name), strict=True):
                self.known.add(key)
                if key in given:
                    text = given[key] if setting.type is Secret else given[key].replace(PLACEHOLDER, name)
                    layer[setting.path] = Value(text, f"{kind} {key}")
        files = [str(layer.pop(_FILE.path).raw) for layer in layers if _FILE.path in layer]
        try:
            return Component(
                name, per_epoch(module.run), merge_layers(module.Config, files[-1] if files else None, layers)
            )
        except BadConfig as error:
            raise BadInput(name, str(error)) from error


def _setting_names(setting: Setting, component: str) -> tuple[str, str, str, str]:
    """Return the variables and flags that set a component's setting, by rising priority."""
    variable = setting.variable.replace("_", f"_{component.upper()}__", 1)
    flag = setting.flag.replace("--", f"--{component}.", 1)
    if setting.name == _LISTEN:
        return variable, variable, flag, flag
    return setting.variable, variable, setting.flag, flag


def _explain_unknown(flag: str, selected: Sequence[str], known: set[str]) -> str:
    name = flag.removeprefix("--").rpartition(".")[0]
    if name in COMPONENTS and name not in selected:
        return f"{name} does not run in this process; add it to --components"
    reason = f"{name} has no such setting" if name in selected else f"not a setting of {', '.join(selected)}"
    return reason + suggest(flag, sorted(known))


def _check_listeners(config: Config, components: Sequence[Component]) -> None:
    users = {config.telemetry.listen: "the process"}
    for each in components:
        for name in ("certificate_file", "client_ca_file") if config.telemetry.listen else ():
            if (path := getattr(each.config.telemetry, name)) and not getattr(config.telemetry, name):
                source = each.config.sources.by_setting[f"telemetry.{name}"]
                reason = f"the process would serve the metrics of {each.name} without it; set it for all components"
                raise BadConfig(f"telemetry.{name}", path, source=source, reason=reason)
        address = each.config.telemetry.listen
        if address and (other := users.setdefault(address, each.name)) != each.name:
            source = each.config.sources.by_setting[_LISTEN]
            raise BadConfig(
                _LISTEN, address, source=source, reason=f"{each.name} and {other} cannot both listen on this address"
            )
