"""The kubernetes component, which watches the API server on behalf of all nodes."""
