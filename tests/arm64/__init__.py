"""Tests of the BPF objects for arm64. The suite ``verifier`` runs them."""
