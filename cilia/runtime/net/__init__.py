"""Network helpers: namespaces, listening sockets, TLS credentials and address ranges."""
