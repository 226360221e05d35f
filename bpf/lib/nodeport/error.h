/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Changes to the outer IP header of an ICMP error that is passed to another node. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/packet.h"
#include "lib/emit/rewrite.h"
#include "lib/lookup/locate.h"
#include "lib/parse/l4.h"
#include "maps/address.h"

/* Read the source or destination of the IP header at offset `header` into `rewrite->from`; returns
 * non-zero on failure. */
static __always_inline int load_address(struct __sk_buff *ctx, struct rewrite *rewrite,
					__u32 header, bool is_source)
{
	__u32 offset = address_offset(rewrite, header, is_source);

	if (rewrite->is_ipv6)
		return bpf_skb_load_bytes(ctx, offset, &rewrite->from, sizeof(rewrite->from));
	map_ipv4(&rewrite->from, 0);
	return bpf_skb_load_bytes(ctx, offset, &rewrite->from.byte[12], sizeof(__be32));
}

/* Replace the outer source or destination of an error whose ICMP header is at offset `icmp`;
 * returns non-zero on failure. The quoted packet stays as it is. */
__noinline int readdress_error(struct __sk_buff *ctx, __u32 icmp, __u32 is_source,
			       const struct address *address)
{
	struct rewrite rewrite = {};

	if (!address || is_no_address(address))
		return -1;
	rewrite.to = *address;
	rewrite.is_ipv6 = !is_ipv4(address);
	return load_address(ctx, &rewrite, ETH_HLEN, is_source) ||
	       rewrite_ip(ctx, &rewrite, ETH_HLEN, is_source) ||
	       (rewrite.is_ipv6 && update_checksum(ctx, &rewrite, icmp + ICMP_CHECKSUM_OFFSET, 0));
}

/* Give an error this node's address as its source; returns non-zero on failure. The error may have
 * to cross the router that sent it, and a router drops packets from its own address. */
__noinline int set_error_source(struct __sk_buff *ctx, const struct packet *packet)
{
	struct address own = {};

	if (!packet)
		return -1;
	node_address(packet->family, &own);
	return readdress_error(ctx, packet->offset, true, &own);
}
