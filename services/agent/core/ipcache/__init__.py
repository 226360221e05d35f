"""Maintains the ipcache, the BPF map from IP prefixes to identities and nodes."""
