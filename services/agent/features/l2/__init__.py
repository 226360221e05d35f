"""L2 announcements: one elected node per link answers ARP and NDP for each Service address."""
