"""L2 announcements: one node of a link answers ARP and neighbour discovery for each address."""
