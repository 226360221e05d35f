"""The agent's DNS support: maintains the pods' DNS caches and configures ``cilia-dns``."""
