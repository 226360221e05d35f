"""Imports nats-py without aiohttp, which takes 8 MB and is needed only for WebSocket URLs."""

import sys
from importlib import import_module
from types import ModuleType


class _DeferredModule(ModuleType):
    """Imports the module of its name when an attribute is read."""

    def __getattr__(self, name: str) -> object:
        return getattr(import_module(self.__name__), name)


if "aiohttp" not in sys.modules:
    sys.modules["aiohttp"] = _DeferredModule("aiohttp")
    try:
        import_module("nats.aio.transport")
    finally:
        del sys.modules["aiohttp"]
