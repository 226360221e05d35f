"""Real DNS servers and resolvers on a local cluster. They need ``tools/bootstrap dns``."""
