/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Identity of clients that a host forwards with its own source address, as Docker's NAT rules do.
 * Such a client is the world, because policy trusts only what a node sends itself.
 *
 * The same holds for a flow from another node's address that this host's DNAT forwards to a pod, if
 * that node masquerades its pods towards this one.
 *
 * This applies only to the initiator of a flow. If a pod connects to a port that the host forwards
 * to a container, the replies are still the host's. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/dns/proxy.h"
#include "lib/lookup/locate.h"
#include "lib/parse/cursor.h"
#include "maps/conntrack.h"
#include "maps/identity.h"
#include "maps/ipcache.h"
#include "maps/metrics.h"

/* Write the source MAC address that marks a forwarded packet in the tunnel. The tunnel key stays
 * IDENTITY_HOST, because the receiver drops a node's address under any other key. */
static __always_inline void write_forwarded_mac(__u8 *mac)
{
	write_gateway_mac(mac);
	mac[ETH_ALEN - 1] = 'f';
}

/* Return true if the DNS proxy sends a leaving packet in the host's place. */
__noinline bool is_sent_for_host(struct __sk_buff *ctx)
{
	const struct dns_proxy *proxy = find_proxy();

	return proxy && proxy->ifindex == ctx->ingress_ifindex;
}

/* Return true if the host's stack has forwarded a packet, instead of creating it. IPv6 fragments
 * can lose their ingress device (ip6_copy_metadata()), but only the host's own have a socket. */
static __always_inline bool is_forwarded_by_stack(struct __sk_buff *ctx,
						  const struct packet *packet)
{
	if (has_host_firewall && is_sent_for_host(ctx))
		return false;
	return ctx->ingress_ifindex > LOOPBACK_IFINDEX ||
	       (packet->family == 6 && packet->fragment && !ctx->sk);
}

/* Set `is_forwarded` of a packet at HOOK_TO_POD or HOOK_FROM_OVERLAY. A pod that reaches itself
 * through the host's NAT does not count, because no policy applies to a hairpin. */
__noinline int detect_forwarded(struct __sk_buff *ctx, struct packet *packet)
{
	__u8 mac[ETH_ALEN] __attribute__((aligned(4)));

	if (!packet)
		return 0;
	if (packet->hook == HOOK_FROM_OVERLAY) {
		write_forwarded_mac(mac);
		packet->is_forwarded = has_mac(ctx, mac);
	} else if (is_forwarded_by_stack(ctx, packet) && ctx->ingress_ifindex != ctx->ifindex) {
		packet->is_forwarded = true;
		packet->identity = IDENTITY_WORLD; /* part of the denial cache's key */
	}
	return 0;
}

static __always_inline bool may_have_opened(const struct ct_entry *entry, __u32 side)
{
	return entry->initiator == side || entry->state & CT_MIDWAY;
}

/* Return true if a host forwarded a packet for the client of a flow. */
static __always_inline bool is_from_forwarded_client(const struct packet *packet,
						     const struct ct_entry *entry, __u32 from)
{
	return packet->is_forwarded && may_have_opened(entry, from);
}

/* Return true if an end is this node, or another node whose packets use the tunnel. */
static __always_inline bool may_forward(const struct location *end)
{
	return end->identity == IDENTITY_HOST || (end->tunnel && is_remote_node(end->identity));
}

/* Return true if an end is a node that masquerades its pods' packets to this node (see
 * lib/policy/pod_to_node.h), and that sends its own packets for local pods through the tunnel. */
static __always_inline bool may_hide_pod(const struct location *end, const struct address *address)
{
	struct ipcache_info known;
	__be32 node;

	if (!is_remote_node(end->identity) || is_switching_path())
		return false;
	node = lookup_tunnel_node(address, &known);
	return is_tunnelled(node, known.flags) && !(known.flags & IPCACHE_KEEPS_PODS);
}

/* Return the identity of 0.0.0.0/0 or ::/0, whichever contains an address. */
static __always_inline __u32 world_identity(const struct address *address)
{
	struct ipcache_key key = {.prefixlen = is_ipv4(address) ? 96 : 0, .address = *address};
	const struct ipcache_entry *entry = bpf_map_lookup_elem(&cilia_ipcache, &key);

	return entry ? entry->identity : IDENTITY_WORLD;
}

/* Give an end the identity of the world, if it was located as the node that forwards for it. */
__noinline int identify_forwarded(struct location *end, const struct address *address)
{
	if (end && address && (may_forward(end) || may_hide_pod(end, address)))
		end->identity = world_identity(address);
	return 0;
}
