"""DNS names, patterns and messages. No I/O."""
