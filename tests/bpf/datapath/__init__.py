"""Tests of the data plane's BPF programs, with single packets and with real traffic."""
