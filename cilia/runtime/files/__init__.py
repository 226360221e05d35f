"""Files and stored data: text encodings, atomic writes, format versions and bundled examples."""
