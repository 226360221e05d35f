"""Tables of services and backends: a function of the state, kept up change by change. Pure."""
