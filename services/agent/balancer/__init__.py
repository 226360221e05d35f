"""Services in the kernel: from the tables of services and backends to frontends and their sets."""
