"""The process ``cilia-dns``: the proxy for DNS over TCP, and the server for names of services."""
