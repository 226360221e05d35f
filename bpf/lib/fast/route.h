/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* BPF host routing on the fast path (lib/fast/path.h), for a packet that lib/fast/parse.h has
 * accepted. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/emit/pmtu.h"
#include "lib/emit/route.h"
#include "lib/fast/parse.h"
#include "lib/lookup/ipsec.h"
#include "lib/lookup/route.h"
#include "lib/parse/cursor.h"
#include "lib/parse/l4.h"
#include "maps/device.h"

/* Working memory of route_fast(), for which the fast path has too little stack left. */
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct route);
} cilia_fast_route SEC(".maps");

/* Send a pod's packet to the uplink that the host's routes select; returns a TC action, or
 * FAST_MISS if the route has no known neighbour, leads elsewhere, or has too small an MTU. */
__noinline int route_fast(struct __sk_buff *ctx)
{
	const struct ethhdr *ethernet = (void *)(long)ctx->data;
	const struct ipv6hdr *ipv6 = (const void *)(ethernet + 1);
	const struct iphdr *ipv4 = (const void *)ipv6;
	const struct l4_header *l4;
	__u32 protocol, offset, zero = 0;
	struct route *route = bpf_map_lookup_elem(&cilia_fast_route, &zero);

	if (!route || !is_in_frame(ctx, ipv4 + 1) || !may_bypass_stack(ctx))
		return FAST_MISS;
	if (ethernet->h_proto == bpf_htons(ETH_P_IP)) {
		map_ipv4(&route->source, ipv4->saddr);
		map_ipv4(&route->destination, ipv4->daddr);
		protocol = ipv4->protocol;
		offset = min_l4_offset(4);
	} else {
		if (!is_in_frame(ctx, ipv6 + 1))
			return FAST_MISS;
		route->source = *(const struct address *)&ipv6->saddr;
		route->destination = *(const struct address *)&ipv6->daddr;
		protocol = ipv6->nexthdr;
		offset = min_l4_offset(6);
	}
	l4 = (const void *)ethernet + offset;
	if (!is_in_frame(ctx, &l4->sequence))
		return FAST_MISS;
	route->source_port = l4->source_port;
	route->destination_port = l4->destination_port;
	route->from_ifindex = ctx->ifindex;
	route->bytes = wire_bytes_at(ctx, offset, protocol);
	if (find_route(ctx, route, protocol, 0) != ROUTE_FOUND || route->role != DEVICE_UPLINK)
		return FAST_MISS;
	return send_along_route(ctx, route);
}
