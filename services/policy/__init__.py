"""The policy component, which stores policies and computes all nodes' policy map entries."""
