"""Announces floating egress addresses, which are on no device, by ARP and NDP or by BGP."""
