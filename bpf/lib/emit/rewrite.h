/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* NAT rewrite of one address and port of a packet, with updates of the affected checksums. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/emit/rewrite_in_place.h"
#include "lib/emit/sctp.h"
#include "lib/parse/cursor.h"
#include "lib/parse/icmp.h"
#include "lib/parse/l4.h"
#include "maps/address.h"

#define ICMP_ID_OFFSET 4

/* Old and new address and port of a packet's source or destination. */
struct rewrite {
	struct address from;
	struct address to;
	__be16 port_from;
	__be16 port_to;
	__u8 is_source;
	__u8 is_ipv6;
	__u8 protocol; /* protocol that the port belongs to */
	__u8 pad;
};

/* Return the offset of the source or destination address in the IP header at offset `header`. */
static __always_inline __u32 address_offset(const struct rewrite *rewrite, __u32 header,
					    bool is_source)
{
	if (rewrite->is_ipv6)
		return header + (is_source ? offsetof(struct ipv6hdr, saddr)
					   : offsetof(struct ipv6hdr, daddr));
	return header + (is_source ? offsetof(struct iphdr, saddr) : offsetof(struct iphdr, daddr));
}

/* Return the offset of the source or destination port in the L4 header at offset `l4`. For ICMP,
 * the port is the identifier. */
static __always_inline __u32 port_offset(const struct rewrite *rewrite, __u32 l4, bool is_source)
{
	if (rewrite->protocol == IPPROTO_ICMP || rewrite->protocol == IPPROTO_ICMP6)
		return l4 + ICMP_ID_OFFSET;
	return l4 + (is_source ? 0 : sizeof(__be16));
}

/* Write the new address into the IP header at offset `header`, and update the IPv4 header checksum;
 * returns non-zero on failure. */
static __always_inline int rewrite_ip(struct __sk_buff *ctx, const struct rewrite *rewrite,
				      __u32 header, bool is_source)
{
	__u32 offset = address_offset(rewrite, header, is_source);

	/* IPv6 has no header checksum to balance the change, so the kernel must update skb->csum.
	 */
	if (rewrite->is_ipv6)
		return bpf_skb_store_bytes(ctx, offset, &rewrite->to, sizeof(rewrite->to),
					   BPF_F_RECOMPUTE_CSUM);
	if (bpf_l3_csum_replace(ctx, header + offsetof(struct iphdr, check),
				ipv4_of(&rewrite->from), ipv4_of(&rewrite->to), sizeof(__be32)))
		return -1;
	return bpf_skb_store_bytes(ctx, offset, &rewrite->to.byte[12], sizeof(__be32), 0);
}

/* Update the L4 checksum at `offset` for the new address in its pseudo-header. */
static __always_inline int update_checksum(struct __sk_buff *ctx, const struct rewrite *rewrite,
					   __u32 offset, __u64 flags)
{
	__u32 bytes = rewrite->is_ipv6 ? sizeof(struct address) : sizeof(__be32);
	__u32 first = sizeof(struct address) - bytes;
	__s64 difference;

	difference = bpf_csum_diff((void *)&rewrite->from.byte[first], bytes,
				   (void *)&rewrite->to.byte[first], bytes, 0);
	return bpf_l4_csum_replace(ctx, offset, 0, difference, BPF_F_PSEUDO_HDR | flags);
}

/* Rewrite a packet that is not an ICMP error; returns 0 or a verdict. */
static __always_inline int rewrite_packet(struct __sk_buff *ctx, const struct packet *packet,
					  const struct rewrite *rewrite)
{
	__u32 l4 = packet->offset & (MAX_L4_OFFSET - 1),
	      offset = checksum_offset(rewrite->protocol, l4);
	__u64 flags = rewrite->protocol == IPPROTO_UDP ? BPF_F_MARK_MANGLED_0 : 0;

	if (rewrite_ip(ctx, rewrite, ETH_HLEN, rewrite->is_source))
		return -DROP_INVALID_PACKET;
	if (packet->fragment == FRAGMENT_LATER || rewrite->protocol == IPPROTO_SCTP)
		return 0;
	if (rewrite->protocol != IPPROTO_ICMP && update_checksum(ctx, rewrite, offset, flags))
		return -DROP_INVALID_PACKET;
	if (rewrite->port_from == rewrite->port_to)
		return 0;
	if (bpf_l4_csum_replace(ctx, offset, rewrite->port_from, rewrite->port_to,
				flags | sizeof(__be16)))
		return -DROP_INVALID_PACKET;
	offset = port_offset(rewrite, l4, rewrite->is_source);
	return bpf_skb_store_bytes(ctx, offset, &rewrite->port_to, sizeof(__be16), 0)
		   ? -DROP_INVALID_PACKET
		   : 0;
}

/* Return true if the outer IP header of an ICMP error has the address to be rewritten. An error
 * from a router on the path has the router's address as its source instead. */
static __always_inline bool is_in_header(struct __sk_buff *ctx, const struct rewrite *rewrite)
{
	/* Every ICMP error is at least this long, in either family. */
	const void *frame = frame_bytes(ctx, ETH_HLEN + sizeof(struct ipv6hdr));
	const struct ipv6hdr *ipv6 = frame + ETH_HLEN;
	const struct iphdr *ip = frame + ETH_HLEN;

	if (!frame || !rewrite->is_source)
		return true;
	if (rewrite->is_ipv6)
		return is_same_address((const void *)&ipv6->saddr, &rewrite->from);
	return ip->saddr == ipv4_of(&rewrite->from);
}

/* Rewrite an ICMP error; returns 0 or a verdict. The quoted packet travelled in the opposite
 * direction, so a new source in the outer header is a new destination in the quoted packet, and
 * vice versa. The checksum of a quoted L4 header is not updated, because receivers do not
 * verify it. */
static __always_inline int rewrite_error(struct __sk_buff *ctx, const struct packet *packet,
					 const struct rewrite *rewrite)
{
	__u32 icmp = packet->offset & (MAX_L4_OFFSET - 1), quoted = icmp + sizeof(struct icmp_echo);
	__u32 offset = icmp + ICMP_CHECKSUM_OFFSET;

	if (is_in_header(ctx, rewrite) &&
	    (rewrite_ip(ctx, rewrite, ETH_HLEN, rewrite->is_source) ||
	     (rewrite->is_ipv6 && update_checksum(ctx, rewrite, offset, 0))))
		return -DROP_INVALID_PACKET;
	if (rewrite_ip(ctx, rewrite, quoted, !rewrite->is_source) ||
	    (rewrite->is_ipv6 && update_checksum(ctx, rewrite, offset, 0)))
		return -DROP_INVALID_PACKET;
	if (!packet->quoted || rewrite->port_from == rewrite->port_to)
		return 0;
	if (bpf_l4_csum_replace(ctx, offset, rewrite->port_from, rewrite->port_to, sizeof(__be16)))
		return -DROP_INVALID_PACKET;
	offset = port_offset(rewrite, packet->quoted, !rewrite->is_source);
	return bpf_skb_store_bytes(ctx, offset, &rewrite->port_to, sizeof(__be16), 0)
		   ? -DROP_INVALID_PACKET
		   : 0;
}

/* Return true if a packet is TCP or UDP directly after the IP header, and not a fragment. */
static __always_inline bool can_rewrite_in_place(const struct packet *packet)
{
	return is_tcp_or_udp(packet) && !packet->is_error && !packet->fragment &&
	       packet->offset == min_l4_offset(packet->family);
}

/* Write a new source or destination into the frame, and update its checksums; returns 0 or a
 * verdict. `packet` describes the frame before the change, and is not modified. The port of an
 * SCTP packet needs rewrite_service_end(). */
__noinline int rewrite_end(struct __sk_buff *ctx, const struct packet *packet, __u32 is_source,
			   const struct address *address, __u32 port)
{
	struct rewrite rewrite;

	if (!packet || !address)
		return -DROP_INVALID_PACKET;
	if (likely(can_rewrite_in_place(packet)))
		return packet->family == 6 ? rewrite_in_place(ctx, 6, is_source, address, port)
					   : rewrite_in_place(ctx, 4, is_source, address, port);
	rewrite = (struct rewrite){
	    .from = is_source ? packet->source : packet->destination,
	    .to = *address,
	    .port_from = is_source ? packet->source_port : packet->destination_port,
	    .port_to = port,
	    .is_source = is_source,
	    .is_ipv6 = packet->family == 6,
	    .protocol = packet->protocol,
	};
	return packet->is_error ? rewrite_error(ctx, packet, &rewrite)
				: rewrite_packet(ctx, packet, &rewrite);
}

/* Run rewrite_end() for a packet that may be SCTP. The stack has no space for that function to
 * rewrite the SCTP port itself. */
static __always_inline int rewrite_service_end(struct __sk_buff *ctx, const struct packet *packet,
					       bool is_source, const struct address *address,
					       __be16 port)
{
	int verdict = unlikely(packet->protocol == IPPROTO_SCTP)
			  ? rewrite_sctp_port(ctx, packet, is_source, port)
			  : 0;

	return verdict ?: rewrite_end(ctx, packet, is_source, address, port);
}
