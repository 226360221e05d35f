"""Tests of the BPF objects for arm64, which they compile first. The suite ``verifier`` runs them."""
