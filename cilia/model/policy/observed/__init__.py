"""Evaluates policies against recorded flows, and proposes policies from those flows."""
