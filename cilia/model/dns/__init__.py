"""DNS names, patterns and messages, and the files that configure ``cilia-dns``."""
