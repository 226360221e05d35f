"""The policy component, which stores policies and resolves them once for the whole cluster."""
