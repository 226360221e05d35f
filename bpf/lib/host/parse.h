/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Parser of the host firewall. Unlike the pods' parser, it accepts any link layer, any ICMP type,
 * and fragments in any order. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/emit/l3_device.h"
#include "lib/host/flows.h"
#include "lib/parse/ipv4.h"
#include "lib/parse/ipv6.h"

#define MAX_LINK_BYTES      128
#define MAX_HOST_EXTENSIONS 8

/* Return the offset of the IP header. The device does not determine it, because from_uplink adds an
 * Ethernet header to some packets, and the context does not have it. It is measured by how far a
 * load relative to that header can reach. */
__noinline __u32 measure_link(struct __sk_buff *ctx)
{
	__u32 linear = (long)ctx->data_end - (long)ctx->data, offset = 0;

	if (has_ethernet_header(ctx))
		return ETH_HLEN;
	while (offset < MAX_LINK_BYTES && !starts_within(ctx, linear, offset))
		offset++;
	return offset;
}

/* Read the header at `packet->offset`; returns false if it reaches beyond `end`. */
static __always_inline bool load_header(struct __sk_buff *ctx, const struct packet *packet,
					__u32 end, void *to, __u32 bytes)
{
	return packet->offset + bytes <= end && !bpf_skb_load_bytes(ctx, packet->offset, to, bytes);
}

/* Return the end of a packet with `bytes` in its length field, which is 0 for BIG TCP. */
static __always_inline __u32 end_of(struct __sk_buff *ctx, __u32 start, __u32 bytes)
{
	return bytes || !ctx->gso_size ? start + bytes : ctx->len;
}

/* Parse the IPv4 header at `packet->offset`, and advance that offset. Returns the end of the packet
 * or a verdict. */
__noinline int parse_host_ipv4(struct __sk_buff *ctx, struct packet *packet)
{
	struct iphdr ip;
	__u32 start;
	int verdict;

	if (!packet || !load_header(ctx, packet, ctx->len, &ip, sizeof(ip)))
		return -DROP_INVALID_PACKET;
	packet->family = 4;
	map_ipv4(&packet->source, ip.saddr);
	map_ipv4(&packet->destination, ip.daddr);
	packet->protocol = ip.protocol;
	packet->fragment_id = ip.id;
	if (ip.frag_off & bpf_htons(MORE_FRAGMENTS | FRAGMENT_OFFSET))
		packet->fragment =
		    ip.frag_off & bpf_htons(FRAGMENT_OFFSET) ? FRAGMENT_LATER : FRAGMENT_FIRST;
	if (ip.version != 4 || ip.ihl < 5)
		return -DROP_INVALID_PACKET;
	start = packet->offset;
	packet->offset += ip.ihl * 4;
	verdict = ip.ihl > 5 ? parse_options(ctx, start + sizeof(ip), packet->offset) : 0;
	return verdict ?: (int)end_of(ctx, start, bpf_ntohs(ip.tot_len));
}

/* Skip one extension header; returns 0 or a verdict. A routing header with segments left is
 * refused, because the destination address is then not the real one. */
__noinline int skip_extension(struct __sk_buff *ctx, struct packet *packet, __u32 end)
{
	struct ipv6_extension header;
	__u32 field;

	if (!packet || !load_header(ctx, packet, end, &header, sizeof(header)))
		return -DROP_INVALID_PACKET;
	field = bpf_ntohs(header.fragment);
	if (packet->protocol == IPV6_ROUTING && field & 0xff)
		return -DROP_INVALID_EXTENSION;
	if (packet->protocol != IPV6_FRAGMENT) {
		packet->offset += header.length * 8;
	} else if (packet->fragment) {
		return -DROP_INVALID_FRAGMENT;
	} else if (field & (FRAGMENT_START | HAS_MORE_FRAGMENTS)) {
		packet->fragment = field & FRAGMENT_START ? FRAGMENT_LATER : FRAGMENT_FIRST;
		packet->fragment_id = header.id;
	}
	packet->offset += sizeof(header);
	packet->protocol = header.next;
	return 0;
}

/* Like parse_host_ipv4(), for IPv6. */
__noinline int parse_host_ipv6(struct __sk_buff *ctx, struct packet *packet)
{
	struct ipv6hdr ip __attribute__((aligned(8)));
	int verdict, end;

	if (!packet || !load_header(ctx, packet, ctx->len, &ip, sizeof(ip)))
		return -DROP_INVALID_PACKET;
	packet->family = 6;
	copy_address(&packet->source, (const void *)&ip.saddr);
	copy_address(&packet->destination, (const void *)&ip.daddr);
	packet->protocol = ip.nexthdr;
	packet->offset += sizeof(ip);
	if (is_ipv4(&packet->source) || is_ipv4(&packet->destination))
		return -DROP_INVALID_ADDRESS;
	end = end_of(ctx, packet->offset, bpf_ntohs(ip.payload_len));
#pragma nounroll
	for (int i = 0; i <= MAX_HOST_EXTENSIONS; i++) {
		if (!is_extension(packet->protocol) || packet->fragment == FRAGMENT_LATER)
			return end;
		verdict = skip_extension(ctx, packet, end);
		if (verdict)
			return verdict;
	}
	return -DROP_INVALID_EXTENSION;
}

/* Parse the packet at `packet->offset`; returns its end or a verdict. An ICMP message that is no
 * request or reply gets its type as the destination port. */
__noinline int parse_host_packet(struct __sk_buff *ctx, struct packet *packet, __u32 is_quoted)
{
	int end = ctx->protocol == bpf_htons(ETH_P_IP) ? parse_host_ipv4(ctx, packet)
						       : parse_host_ipv6(ctx, packet);
	struct l4_header l4 = {};

	if (!packet || end < 0 || packet->fragment == FRAGMENT_LATER)
		return end;
	if (!is_protocol(packet))
		return -DROP_UNKNOWN_L4;
	if (!has_ports(packet->protocol) && !is_icmp(packet))
		return end;
	if (!load_header(ctx, packet, end, &l4,
			 packet->protocol == IPPROTO_TCP && !is_quoted ? TCP_HEADER_BYTES
								       : L4_PORTS_BYTES))
		return packet->fragment ? -DROP_INVALID_FRAGMENT : -DROP_INVALID_PACKET;
	if (!is_icmp(packet)) {
		packet->source_port = l4.source_port;
		packet->destination_port = l4.destination_port;
		packet->tcp_flags = l4.tcp_flags;
	} else if (parse_icmp(packet, (const void *)&l4, false) || packet->is_error) {
		packet->destination_port = bpf_htons(packet->icmp_type);
	}
	return end;
}

/* Return true for neighbour discovery and multicast listener discovery, which IPv6 cannot lack. */
static __always_inline bool is_link_control(const struct packet *packet)
{
	return is_neighbour_discovery(packet) || is_autoconfiguration(packet);
}
