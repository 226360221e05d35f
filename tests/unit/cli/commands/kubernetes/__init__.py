"""Tests of the commands that use kubectl and helm."""
