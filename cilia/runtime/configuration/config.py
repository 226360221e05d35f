"""Reads a component's settings into a frozen Struct: defaults, then a TOML file, then ``CILIA_*``
variables, then flags.

A setting's name follows from the Struct: field ``urls`` of the nested Struct under ``nats`` is
``[nats] urls`` in the file, ``CILIA_NATS_URLS`` in the environment and ``--nats-urls`` as a flag.
:mod:`cilia.runtime.text.lists` has the syntax of lists in variables and flags. If the Struct has a
field of the type :class:`Sources`, that field records where each value came from.

Users read the docstrings of a Struct and of its fields in ``--help``
(:mod:`cilia.runtime.configuration.descriptions`).
"""

import argparse
import os
import shutil
import textwrap
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import reduce
from pathlib import Path
from typing import NewType, NoReturn, TypeVar, get_origin

import msgspec
from msgspec import NODEFAULT, Struct

from cilia.runtime.configuration.descriptions import (
    describe_choices,
    describe_class,
    describe_default,
    describe_field,
    describe_value,
)
from cilia.runtime.errors import BadConfig
from cilia.runtime.files.encoding import BadEncoding, decode_text
from cilia.runtime.text.lists import parse_list

C = TypeVar("C")

Secret = NewType("Secret", str)
"""A setting's value that must not appear in output or error messages."""


class Sources(Struct, frozen=True):
    """The file, variable or flag that each explicitly set value came from."""

    by_setting: dict[str, str] = {}


@dataclass(frozen=True, slots=True)
class Setting:
    """One setting: a field of the configuration that is not itself a group of settings."""

    path: tuple[str, ...]
    type: object
    default: object

    @property
    def name(self) -> str:
        """Name in the file, groups separated by dots."""
        return ".".join(self.path)

    @property
    def variable(self) -> str:
        """Name in the environment."""
        return "CILIA_" + "_".join(self.path).upper()

    @property
    def flag(self) -> str:
        """Name on the command line."""
        return "--" + "-".join(self.path).replace("_", "-")

    def read(self, config: object) -> object:
        """Return the value in a configuration."""
        return reduce(getattr, self.path, config)


@dataclass(frozen=True, slots=True)
class Group:
    """The settings that one Struct contains directly: a section of the TOML file."""

    name: str
    """Name of the section; empty for the top level."""
    struct: type
    description: str
    settings: tuple[Setting, ...]

    def describe(self, setting: Setting) -> str:
        """Return the description of one of the settings, followed by those of its choices."""
        choices = (f"`{value}`: {text}" for value, text in describe_choices(setting.type).items() if text)
        return " ".join((describe_field(self.struct, setting.path[-1]), *choices))


@dataclass(frozen=True, slots=True)
class Value:
    """A setting's value before conversion, and a description of its source."""

    raw: object
    source: str


Values = dict[tuple[str, ...], Value]


def load(
    config_type: type[C], argv: Sequence[str], environment: Mapping[str, str] | None = None, *, program: str = "cilia"
) -> C:
    """Read the configuration. Flags override variables, which override the file.

    The file is named by ``--config`` or ``CILIA_CONFIG``.

    Raises:
        BadConfig: A value is of the wrong type, unknown, or missing. The error names the setting,
            its value and its source.
    """
    environment = os.environ if environment is None else environment
    settings = {setting.path: setting for setting in settings_of(config_type)}
    flags = _parse_flags(_Parser(config_type, program), settings.values(), argv) if argv else {}
    path = flags.pop("config", None) or environment.get("CILIA_CONFIG")
    from_environment: Values = {}
    from_flags: Values = {}
    for setting in settings.values():
        if setting.variable in environment:
            from_environment[setting.path] = Value(environment[setting.variable], f"environment {setting.variable}")
        if setting.name in flags:
            from_flags[setting.path] = Value(flags[setting.name], f"flag {setting.flag}")
    return merge_layers(config_type, path, (from_environment, from_flags))


def merge_layers(config_type: type[C], path: str | None, layers: Iterable[Values]) -> C:
    """Build a configuration from an optional TOML file and further layers; later layers win.

    Raises:
        BadConfig: A value is of the wrong type, unknown, or missing.
    """
    settings = {setting.path: setting for setting in settings_of(config_type)}
    values: Values = {}
    for layer in (dict(_read_file(path, settings)) if path else {}, *layers):
        values |= layer
    return _build_struct(config_type, (), values)


def with_changes(config: C, changes: Mapping[str, str], source: str) -> C:
    """Return a copy of a configuration with some settings changed, validated as at startup.

    Raises:
        BadConfig: A value is of the wrong type or out of range, or there is no such setting.
    """
    known = {setting.name: setting.path for setting in settings_of(type(config))}
    for name, text in changes.items():
        if name not in known:
            raise BadConfig(name, text, source=source, reason="no such setting")
    values = {known[name]: Value(text, source) for name, text in changes.items()}
    return _build_struct(type(config), (), values, config)


def _is_group(kind: object) -> bool:
    return isinstance(kind, type) and issubclass(kind, Struct)


def settings_of(config_type: object, path: tuple[str, ...] = ()) -> Iterator[Setting]:
    """Yield the settings that a Struct has, those of its groups included."""
    for field in msgspec.structs.fields(config_type):  # type: ignore[arg-type]
        here = (*path, field.name)
        if field.type is Sources:
            continue
        if _is_group(field.type):
            yield from settings_of(field.type, here)
        else:
            yield Setting(here, field.type, field.default)


def groups_of(config_type: type, path: tuple[str, ...] = (), description: str = "") -> Iterator[Group]:
    """Yield the top level of a Struct, and then its nested groups. This reads source files."""
    own = tuple(setting for setting in settings_of(config_type, path) if setting.path[:-1] == path)
    yield Group(".".join(path), config_type, description or describe_class(config_type), own)
    for field in msgspec.structs.fields(config_type):
        if _is_group(field.type) and field.type is not Sources:
            yield from groups_of(field.type, (*path, field.name), describe_field(config_type, field.name))


def _help_paragraphs(config_type: type, program: str) -> Iterator[tuple[int, str]]:
    """Yield the paragraphs of ``--help``, each with its indentation."""
    yield 0, f"usage: {program} [-h] [--config FILE] [--SETTING VALUE ...]"
    for group in groups_of(config_type):
        yield from ((0, ""), (0, f"[{group.name}] {group.description}" if group.name else group.description), (0, ""))
        if not group.name:
            yield 2, "--config FILE"
            yield 6, "TOML file with settings. Variables override the file, and flags override both."
            yield 6, "(CILIA_CONFIG)"
        for each in group.settings:
            default = (
                "required" if each.default is NODEFAULT else f"default: {describe_default(each.default) or 'empty'}"
            )
            yield 2, f"{each.flag} {describe_value(each.path[-1], each.type)}"
            yield 6, group.describe(each)
            yield 6, f"({each.variable}; {default})"


class _Parser(argparse.ArgumentParser):
    def __init__(self, config_type: type, program: str) -> None:
        super().__init__(prog=program, argument_default=argparse.SUPPRESS, allow_abbrev=False)
        self._config_type = config_type

    def format_help(self) -> str:
        """Build the help on request only, so that a normal start reads no descriptions."""
        width = min(shutil.get_terminal_size().columns, 100)
        wrapper, text = textwrap.TextWrapper(width, break_long_words=False, break_on_hyphens=False), ""
        for indent, paragraph in _help_paragraphs(self._config_type, self.prog):
            wrapper.initial_indent = wrapper.subsequent_indent = " " * indent
            text += wrapper.fill(paragraph) + "\n"
        return text

    def error(self, message: str) -> NoReturn:
        raise BadConfig("flags", "", source="command line", reason=message)


def _parse_flags(parser: _Parser, settings: Iterable[Setting], argv: Sequence[str]) -> dict[str, str]:
    parser.add_argument("--config")
    for setting in settings:
        parser.add_argument(setting.flag, dest=setting.name)
    return vars(parser.parse_args(argv))


def _read_file(path: str, settings: Mapping[tuple[str, ...], Setting]) -> Iterator[tuple[tuple[str, ...], Value]]:
    try:
        document = tomllib.loads(decode_text(Path(path).read_bytes()))
    except (OSError, BadEncoding, tomllib.TOMLDecodeError) as error:
        raise BadConfig("config", path, source="file", reason=str(error)) from error
    groups = {setting[:depth] for setting in settings for depth in range(1, len(setting))}
    yield from _walk_table(document, (), path, settings, groups)


def _walk_table(
    table: Mapping[str, object],
    at: tuple[str, ...],
    path: str,
    settings: Mapping[tuple[str, ...], Setting],
    groups: set[tuple[str, ...]],
) -> Iterator[tuple[tuple[str, ...], Value]]:
    for name, raw in table.items():
        here = (*at, name)
        if here in settings:
            yield here, Value(raw, f"file {path}")
        elif here in groups and isinstance(raw, dict):
            yield from _walk_table(raw, here, path, settings, groups)
        else:
            raise BadConfig(".".join(here), raw, source=f"file {path}", reason="no such setting")


def _build_struct(config_type: type[C], path: tuple[str, ...], values: Values, present: object = None) -> C:
    """Build a Struct from ``values``. Other fields come from ``present`` or their defaults."""
    arguments: dict[str, object] = {}
    for field in msgspec.structs.fields(config_type):  # type: ignore[arg-type]
        here, before = (*path, field.name), getattr(present, field.name, None)
        if field.type is Sources:
            named = {".".join(each): value.source for each, value in values.items()}
            arguments[field.name] = Sources({**(before.by_setting if before else {}), **named})
        elif _is_group(field.type):
            arguments[field.name] = _build_struct(field.type, here, values, before)
        elif here in values:
            arguments[field.name] = _convert_value(values[here], field.type, ".".join(here))
        elif present is not None:
            arguments[field.name] = before
        elif field.required:
            raise BadConfig(".".join(here), None, source="not set", reason="required")
    try:
        return config_type(**arguments)
    except ValueError as error:
        name = ".".join(path) or "config"
        raise BadConfig(name, arguments, source="check", reason=str(error)) from error


def _convert_value(value: Value, kind: object, name: str) -> object:
    raw = value.raw
    try:
        if isinstance(raw, str) and get_origin(kind) in (tuple, list, frozenset):
            raw = parse_list(raw)
        return msgspec.convert(raw, kind, strict=False, dec_hook=_read_path)
    except (msgspec.DecodeError, UnicodeError) as error:
        shown = "(secret)" if kind is Secret else value.raw
        raise BadConfig(name, shown, source=value.source, reason=str(error)) from error


def _read_path(kind: type, raw: object) -> object:
    if kind is Path and isinstance(raw, str):
        return Path(raw)
    raise msgspec.ValidationError(f"Expected `{kind.__name__}`, got {raw!r}")
