/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* BPF host routing: a pod's packet goes to the device that the host's routes select, without
 * passing the host's stack and its firewall. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/checksum.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/lookup/route.h"
#include "lib/parse/cursor.h"
#include "maps/device.h"

/* Pass a packet to this host's stack, whatever its destination MAC address is. */
static __always_inline int deliver_to_host(struct __sk_buff *ctx)
{
	if (ctx->pkt_type != PACKET_HOST)
		bpf_skb_change_type(ctx, PACKET_HOST);
	if (has_l3_devices)
		ctx->tc_index = 0; /* a pod could have set STRIPPED_INDEX */
	return TC_ACT_OK;
}

/* Decrement the TTL or hop limit of a packet; returns false if it has expired. */
static __always_inline bool decrement_ttl(struct __sk_buff *ctx, __u32 family)
{
	void *frame = frame_bytes(ctx, ETH_HLEN + sizeof(struct iphdr));
	const struct ipv6hdr *ipv6 = frame + ETH_HLEN;
	struct iphdr *ip = frame + ETH_HLEN;
	__u8 hops;

	if (!frame)
		return false;
	/* IPv6 has no header checksum to balance the change, so the kernel must update
	 * skb->csum. */
	if (family == 6) {
		hops = ipv6->hop_limit;
		return hops-- > 1 &&
		       !bpf_skb_store_bytes(ctx, ETH_HLEN + offsetof(struct ipv6hdr, hop_limit),
					    &hops, sizeof(hops), BPF_F_RECOMPUTE_CSUM);
	}
	if (ip->ttl <= 1)
		return false;
	ip->ttl--;
	ip->check = fold((__u16)~ip->check + (__u16)~bpf_htons(0x100));
	return true;
}

/* Send a packet along a route; returns a verdict.
 *
 * The stack gets a packet that needs an ICMP error, fragmentation or a route's encapsulation. A
 * device that the agent has not seen cannot masquerade, so it would expose the pod's address.
 *
 * bpf_redirect_neigh() keeps the neighbour entry up to date. It reports a neighbour that does not
 * answer to the pod only if it has looked up the route itself. */
__noinline int send_along_route(struct __sk_buff *ctx, const struct route *route)
{
	struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));
	struct bpf_redir_neigh neighbour;

	if (!route || !ethernet)
		return -DROP_INVALID_PACKET;
	if (has_device(route) && route->role == DEVICE_UNKNOWN && masquerades)
		return -DROP_UNKNOWN_DEVICE;
	if (!has_device(route) || route->role < DEVICE_UPLINK || route->role == DEVICE_ROUTER)
		return deliver_to_host(ctx);
	write_gateway_mac(ethernet->h_dest); /* the redirect refuses a multicast address */
	if (!decrement_ttl(ctx, is_ipv4(&route->destination) ? 4 : 6))
		return deliver_to_host(ctx);
	ctx->tc_index = 0;
	if (route->status == ROUTE_UNRESOLVED && route->is_on_link)
		return bpf_redirect_neigh(route->fib.ifindex, NULL, 0, 0);
	neighbour.nh_family = route->fib.family;
	__builtin_memcpy(neighbour.ipv6_nh, &route->fib.destination, sizeof(neighbour.ipv6_nh));
	return bpf_redirect_neigh(route->fib.ifindex, &neighbour, sizeof(neighbour), 0);
}
