/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Lookups in the host's routing tables and rules, as the stack would do them to forward a packet.
 * Nothing is cached, so a change of routes takes effect with the next packet. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/fib.h"
#include "lib/base/packet.h"
#include "lib/lookup/locate.h"
#include "maps/address.h"
#include "maps/device.h"

#define IPV6_TRAFFIC_CLASS 0x0ff00000

enum route_status {
	ROUTE_NONE,       /* no unicast route that a program can use */
	ROUTE_FOUND,      /* the neighbour is known too */
	ROUTE_UNRESOLVED, /* the kernel has to find the neighbour first */
	ROUTE_TOO_BIG,    /* the packet exceeds `fib.bytes` */
};

/* struct bpf_fib_lookup without its unions. It is part of a pinned map, and an agent does not start
 * if such a map has a union. IPv4 addresses are in the first word of their member. */
struct fib_lookup {
	__u8 family;
	__u8 protocol;
	__be16 source_port;
	__be16 destination_port;
	__u16 bytes;     /* the packet's length; result: the MTU, if the packet exceeds it */
	__u32 ifindex;   /* where the packet arrived; result: where it leaves */
	__be32 flowinfo; /* IPv4: the TOS, in the first byte */
	struct address source;
	struct address destination; /* result: the neighbour */
	__u8 link_layer[16];
} __attribute__((aligned(8)));

_Static_assert(sizeof(struct fib_lookup) == sizeof(struct bpf_fib_lookup) &&
		   offsetof(struct fib_lookup, destination) ==
		       offsetof(struct bpf_fib_lookup, ipv6_dst),
	       "fib_lookup");

struct route {
	/* The query; see begin_route(). */
	struct address source __attribute__((aligned(8)));
	struct address destination;
	__be16 source_port;
	__be16 destination_port;
	__u32 from_ifindex; /* device on which the packet arrived */
	__u32 bytes;        /* length for the MTU check, without the Ethernet header */

	/* The result of find_route(). */
	__u8 status;     /* enum route_status */
	__u8 role;       /* enum device_role of `fib.ifindex` */
	__u8 is_on_link; /* the route has no gateway */
	struct fib_lookup fib;
};

static __always_inline const struct device *lookup_device(__u32 ifindex)
{
	return bpf_map_lookup_elem(&cilia_devices, &ifindex);
}

static __always_inline __u32 device_role(__u32 ifindex)
{
	const struct device *device = lookup_device(ifindex);

	return device ? device->role : DEVICE_UNKNOWN;
}

/* Prepare a route lookup for a packet that arrived on `from_ifindex`, without an MTU check. */
static __always_inline void begin_route(struct route *route, const struct packet *packet,
					__u32 from_ifindex)
{
	bool has_ports = !is_icmp(packet) && !packet->is_error;

	copy_address(&route->source, &packet->source);
	copy_address(&route->destination, &packet->destination);
	route->source_port = has_ports ? packet->source_port : 0;
	route->destination_port = has_ports ? packet->destination_port : 0;
	route->from_ifindex = from_ifindex;
	route->bytes = 1; /* with 0, the kernel would check the whole frame */
}

/* Return the first word of the frame's IP header, which has the DSCP that routing rules can match.
 */
static __always_inline __be32 first_ip_word(struct __sk_buff *ctx)
{
	const __be32 *word = (void *)(long)ctx->data + ETH_HLEN;

	return (void *)(word + 1) <= (void *)(long)ctx->data_end ? *word : 0;
}

/* Look up the route of a query, with flags for bpf_fib_lookup(); returns its enum route_status. */
__noinline int find_route(struct __sk_buff *ctx, struct route *route, __u32 protocol, __u32 flags)
{
	struct fib_lookup *fib;
	int found;

	if (!route)
		return ROUTE_NONE;
	fib = &route->fib;
	*fib = (struct fib_lookup){.protocol = protocol,
				   .source_port = route->source_port,
				   .destination_port = route->destination_port,
				   .bytes = route->bytes,
				   .ifindex = route->from_ifindex};
	if (is_ipv4(&route->destination)) {
		fib->family = AF_INET;
		*(__u8 *)&fib->flowinfo = bpf_ntohl(first_ip_word(ctx)) >> 16;
		words_of(&fib->source)[0] = ipv4_of(&route->source);
		words_of(&fib->destination)[0] = ipv4_of(&route->destination);
	} else {
		fib->family = AF_INET6;
		fib->flowinfo = first_ip_word(ctx) & bpf_htonl(IPV6_TRAFFIC_CLASS);
		copy_address(&fib->source, &route->source);
		copy_address(&fib->destination, &route->destination);
	}
	found = bpf_fib_lookup(ctx, (struct bpf_fib_lookup *)fib, sizeof(*fib), flags);
	if (found && found != BPF_FIB_LKUP_RET_NO_NEIGH)
		return route->status =
			   found == BPF_FIB_LKUP_RET_FRAG_NEEDED ? ROUTE_TOO_BIG : ROUTE_NONE;
	route->role = device_role(fib->ifindex);
	route->is_on_link = fib->family == AF_INET
				? word_of(&fib->destination, 0) == ipv4_of(&route->destination)
				: is_same_address(&fib->destination, &route->destination);
	return route->status = found ? ROUTE_UNRESOLVED : ROUTE_FOUND;
}

static __always_inline bool has_device(const struct route *route)
{
	return route->status == ROUTE_FOUND || route->status == ROUTE_UNRESOLVED;
}

/* Return true if a route leads to a network that Cilia leaves to the host and its firewall. */
static __always_inline bool is_left_to_host(const struct route *route)
{
	return has_device(route) &&
	       (route->role == DEVICE_IGNORED || route->role == DEVICE_ROUTER ||
		(route->role == DEVICE_BRIDGE && route->is_on_link));
}

/* Look up the route of a packet that is leaving through the current device, and replace
 * `route->source` with the address that the node itself would send from.
 *
 * Before Linux 6.7 the kernel does not return that address, and the stack may have chosen another
 * device by a firewall mark. The device's main address is used then, or else the node's. */
__noinline int find_source(struct __sk_buff *ctx, struct route *route, __u32 protocol)
{
	const struct device *device;
	bool is_v4;

	if (!route)
		return 0;
	is_v4 = is_ipv4(&route->destination);
	find_route(ctx, route, protocol, finds_route_source ? FIB_LOOKUP_SOURCE : 0);
	if (!has_device(route) || route->fib.ifindex != ctx->ifindex) {
		route->status = ROUTE_NONE;
	} else if (finds_route_source) {
		if (is_v4)
			map_ipv4(&route->source, word_of(&route->fib.source, 0));
		else
			copy_address(&route->source, &route->fib.source);
		return 0;
	}
	device = lookup_device(ctx->ifindex);
	if (device)
		route->source = is_v4 ? device->ipv4 : device->ipv6;
	if (!device || is_no_address(&route->source))
		node_address(is_v4 ? 4 : 6, &route->source);
	return 0;
}
