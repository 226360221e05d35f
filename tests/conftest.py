"""Keeps the garbage collector away from the collected tests, which live until the run ends."""

import gc

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_collection_finish():
    gc.freeze()
