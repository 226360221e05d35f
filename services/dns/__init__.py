"""``cilia-dns``: proxies DNS over TCP for DNS policy, and resolves the names of Services."""
