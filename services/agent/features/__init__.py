"""Features that build on the core. Each is one folder, which the core never imports."""
