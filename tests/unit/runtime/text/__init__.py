"""Tests of cilia.runtime.text."""
