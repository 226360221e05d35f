"""DNS rules and toFQDNs, packet by packet."""
