"""Connects pods, and enforces their policy and Services."""
