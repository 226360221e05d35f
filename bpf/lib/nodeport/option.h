/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The LB option: an IP option in which the entry node of a flow passes the client's address and the
 * frontend to the backend's node. A packet with the option has the entry node's address as its
 * source. The option is not trusted from any source other than a node.
 *
 * Both option types are experimental values (RFC 4727). The IPv4 option is copied into every
 * fragment. The IPv6 option is alone in a destination options header, which is the first extension
 * header. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/checksum.h"
#include "lib/parse/l4.h"
#include "maps/address.h"
#include "maps/external.h"
#include "maps/nat.h"

#define LB_OPTION_IPV4 158
#define LB_OPTION_IPV6 0x1e

struct lb_option_ipv4 {
	__u8 type;
	__u8 bytes;
	__be16 port; /* port of the frontend */
	__u8 way;    /* forwarding mode at the entry node; enum way */
	__u8 pad[3];
	__be32 client;
	__be32 frontend;
};

struct lb_option_ipv6 {
	__u8 next;
	__u8 length; /* as in struct ipv6_extension */
	__u8 type;
	__u8 bytes; /* length of the option after this field */
	__be16 port;
	__u8 way;
	__u8 pad;
	struct address client;
	struct address frontend;
};

struct ipv4_with_option {
	struct iphdr ip;
	struct lb_option_ipv4 option;
};

struct ipv6_with_option {
	struct ipv6hdr ip;
	struct lb_option_ipv6 option;
};

union ip_with_option {
	struct ipv4_with_option ipv4;
	struct ipv6_with_option ipv6;
};

static __always_inline __u32 ip_bytes(__u32 family)
{
	return family == 6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr);
}

static __always_inline __u32 lb_option_bytes(__u32 family)
{
	return family == 6 ? sizeof(struct lb_option_ipv6) : sizeof(struct lb_option_ipv4);
}

/* Set the length of an IPv4 header to `bytes`, and update its total length and checksum. `bytes`
 * must be a constant. */
static __always_inline void resize_ipv4(struct iphdr *ip, __u32 bytes)
{
	ip->tot_len = bpf_htons(bpf_ntohs(ip->tot_len) + bytes - ip->ihl * 4);
	ip->ihl = bytes / 4;
	ip->check = 0;
	ip->check = fold_long(sum_of(ip, bytes));
}

/* Write the LB option of a flow after an IP header, and update that header. */
static __always_inline void write_lb_option(union ip_with_option *header, __u32 family,
					    const struct external_flow *flow)
{
	struct ipv6_with_option *ipv6 = &header->ipv6;

	if (family == 4) {
		header->ipv4.option = (struct lb_option_ipv4){
		    .type = LB_OPTION_IPV4,
		    .bytes = sizeof(struct lb_option_ipv4),
		    .port = flow->outer.local_port,
		    .way = flow->way,
		    .client = ipv4_of(&flow->outer.remote),
		    .frontend = ipv4_of(&flow->outer.local),
		};
		resize_ipv4(&header->ipv4.ip, sizeof(header->ipv4));
		return;
	}
	ipv6->option = (struct lb_option_ipv6){
	    .next = ipv6->ip.nexthdr,
	    .length = sizeof(ipv6->option) / 8 - 1,
	    .type = LB_OPTION_IPV6,
	    .bytes = sizeof(ipv6->option) - 4,
	    .port = flow->outer.local_port,
	    .way = flow->way,
	    .client = flow->outer.remote,
	    .frontend = flow->outer.local,
	};
	ipv6->ip.nexthdr = IPV6_DESTINATION;
	ipv6->ip.payload_len = bpf_htons(bpf_ntohs(ipv6->ip.payload_len) + sizeof(ipv6->option));
}

/* Copy the client and frontend from an LB option into `outer`, and update the IP header for the
 * option's removal. Returns the forwarding mode in the option, or 0 if an IPv6 option contains an
 * IPv4-mapped address. */
static __always_inline __u8 read_lb_option(union ip_with_option *header, __u32 family,
					   struct nat_key *outer)
{
	struct ipv4_with_option *ipv4 = &header->ipv4;
	struct ipv6_with_option *ipv6 = &header->ipv6;

	if (family == 4) {
		map_ipv4(&outer->remote, ipv4->option.client);
		map_ipv4(&outer->local, ipv4->option.frontend);
		outer->local_port = ipv4->option.port;
		resize_ipv4(&ipv4->ip, sizeof(ipv4->ip));
		return ipv4->option.way;
	}
	outer->remote = ipv6->option.client;
	outer->local = ipv6->option.frontend;
	outer->local_port = ipv6->option.port;
	ipv6->ip.nexthdr = ipv6->option.next;
	ipv6->ip.payload_len = bpf_htons(bpf_ntohs(ipv6->ip.payload_len) - sizeof(ipv6->option));
	return is_ipv4(&outer->remote) || is_ipv4(&outer->local) ? 0 : ipv6->option.way;
}

static __always_inline bool is_lb_option(const union ip_with_option *header, __u32 family)
{
	const struct ipv4_with_option *ipv4 = &header->ipv4;
	const struct ipv6_with_option *ipv6 = &header->ipv6;

	if (family == 4)
		return ipv4->ip.ihl == sizeof(*ipv4) / 4 && ipv4->option.type == LB_OPTION_IPV4 &&
		       ipv4->option.bytes == sizeof(ipv4->option);
	return ipv6->ip.nexthdr == IPV6_DESTINATION && ipv6->option.type == LB_OPTION_IPV6 &&
	       ipv6->option.length == sizeof(ipv6->option) / 8 - 1 &&
	       ipv6->option.bytes == sizeof(ipv6->option) - 4;
}
