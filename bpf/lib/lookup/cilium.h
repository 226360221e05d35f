/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Traffic with the nodes that still run Cilium (docs/internals/beside-cilium.md).
 *
 * Both use the same VXLAN format, but number their identities differently. No pod's identity
 * therefore crosses in a tunnel key: each side looks the source address up in its own ipcache.
 * Cilium does that for a packet whose key is IDENTITY_REMOTE_NODE. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "maps/address.h"
#include "maps/identity.h"
#include "maps/ipcache.h"

/* Return true if an address belongs to a node that runs Cilium, or to one of its pods. */
static __always_inline bool is_on_cilium(const struct address *address)
{
	struct ipcache_key key = {.prefixlen = 128, .address = *address};
	const struct ipcache_entry *entry = bpf_map_lookup_elem(&cilia_ipcache, &key);

	return entry && entry->flags & IPCACHE_CILIUM;
}

__noinline bool runs_cilium(__be32 node)
{
	struct address address;

	if (!has_cilium_nodes)
		return false;
	map_ipv4(&address, node);
	return is_on_cilium(&address);
}

/* Return the tunnel key for a packet of `identity` that goes to `node`. */
static __always_inline __u32 tunnel_key_for(__u32 identity, __be32 node)
{
	return has_cilium_nodes && identity != IDENTITY_WORLD && runs_cilium(node)
		   ? IDENTITY_REMOTE_NODE
		   : identity;
}

/* Return the identity that Cilia would have put into the tunnel key of a frame from Cilium.
 * `claimed` is Cilium's key. The source address is checked later, as for any other frame. */
__noinline __u32 identity_from_cilium(struct __sk_buff *ctx, __u32 claimed)
{
	struct ipcache_key key = {.prefixlen = 128};
	const struct ipcache_entry *entry;
	__be32 ipv4 = 0;

	if (!has_cilium_nodes || claimed == IDENTITY_WORLD || claimed == IDENTITY_WORLD_IPV4 ||
	    claimed == IDENTITY_WORLD_IPV6)
		return IDENTITY_WORLD;
	if (ctx->protocol == bpf_htons(ETH_P_IP)) {
		bpf_skb_load_bytes(ctx, ETH_HLEN + offsetof(struct iphdr, saddr), &ipv4,
				   sizeof(ipv4));
		map_ipv4(&key.address, ipv4);
	} else {
		bpf_skb_load_bytes(ctx, ETH_HLEN + offsetof(struct ipv6hdr, saddr), &key.address,
				   sizeof(key.address));
	}
	entry = bpf_map_lookup_elem(&cilia_ipcache, &key);
	return entry && is_pod(entry->identity) ? entry->identity : IDENTITY_REMOTE_NODE;
}
