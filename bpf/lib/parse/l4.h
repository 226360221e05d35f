/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* L4 headers. This file parses TCP, UDP and SCTP, and lib/parse/icmp.h parses ICMP and ICMPv6. The
 * headers of other protocols are not read, because policy matches only their protocol number. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/parse/cursor.h"
#include "lib/parse/icmp.h"
#include "maps/conntrack.h"

enum {
	IPV6_HOP_BY_HOP = 0,
	IPV6_ROUTING = 43,
	IPV6_FRAGMENT = 44,
	IPV6_DESTINATION = 60,
};

#define TCP_SEQUENCE_OFFSET     4
#define TCP_ACKNOWLEDGED_OFFSET 8
#define TCP_LENGTH_OFFSET       12
#define TCP_FLAGS_OFFSET        13
#define TCP_HEADER_BYTES        20
#define TCP_CHECKSUM_OFFSET     16
#define UDP_CHECKSUM_OFFSET     6
#define SCTP_CHECKSUM_OFFSET    8
#define ICMP_CHECKSUM_OFFSET    2

/* TCP flags that open or close a connection. */
#define TCP_CONTROL_FLAGS (TCP_FIN | TCP_SYN | TCP_RST)

/* A TCP header without options. A UDP header has the same two ports. */
struct l4_header {
	__be16 source_port;
	__be16 destination_port;
	__be32 sequence;
	__be32 acknowledged;
	__u8 length;
	__u8 tcp_flags;
	__u8 rest[6];
};

/* Return the offset of the L4 header in a frame without IP options or extension headers. */
static __always_inline __u32 min_l4_offset(__u32 family)
{
	return ETH_HLEN + (family == 6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr));
}

/* Return the offset of the checksum in a frame whose L4 header is at offset `l4`. */
static __always_inline __u32 checksum_offset(__u8 protocol, __u32 l4)
{
	if (protocol == IPPROTO_TCP)
		return l4 + TCP_CHECKSUM_OFFSET;
	if (protocol == IPPROTO_SCTP)
		return l4 + SCTP_CHECKSUM_OFFSET;
	return l4 + (protocol == IPPROTO_UDP ? UDP_CHECKSUM_OFFSET : ICMP_CHECKSUM_OFFSET);
}

/* Return true if the flags are those of the first segment of a handshake. */
static __always_inline bool is_syn_only(__u8 tcp_flags)
{
	return (tcp_flags & (TCP_SYN | TCP_ACK | TCP_FIN | TCP_RST)) == TCP_SYN;
}

static __always_inline bool is_syn(const struct packet *packet)
{
	return is_syn_only(packet->tcp_flags);
}

static __always_inline bool is_tcp_or_udp(const struct packet *packet)
{
	return packet->protocol == IPPROTO_TCP || packet->protocol == IPPROTO_UDP;
}

/* Return true if a protocol's header starts with a source port and a destination port. */
static __always_inline bool has_ports(__u8 protocol)
{
	return protocol == IPPROTO_TCP || protocol == IPPROTO_UDP || protocol == IPPROTO_SCTP;
}

/* Return true if a protocol number is an IPv6 extension header that parse_extensions() handles
 * (RFC 8200, 4). */
static __always_inline bool is_extension(__u8 protocol)
{
	return protocol == IPV6_HOP_BY_HOP || protocol == IPV6_ROUTING ||
	       protocol == IPV6_FRAGMENT || protocol == IPV6_DESTINATION;
}

/* Return true if a packet's L4 protocol is valid for its family. The other family's ICMP is
 * invalid. An extension header is invalid too, because it could hide another protocol. */
static __always_inline bool is_protocol(const struct packet *packet)
{
	return packet->protocol != (packet->family == 6 ? IPPROTO_ICMP : IPPROTO_ICMP6) &&
	       !is_extension(packet->protocol);
}

/* Parse the header of packet->protocol at the cursor; returns 0 or a verdict. A packet that an ICMP
 * error quotes (`is_quoted`) needs only the first 8 bytes of this header. */
static __always_inline int parse_l4(struct __sk_buff *ctx, struct packet *packet,
				    const struct cursor *cursor, bool is_quoted)
{
	const __be16 *port;
	const __u8 *tcp;

	packet->offset = cursor->offset;
	if (packet->protocol == IPPROTO_TCP && !is_quoted) {
		tcp = header_at(ctx, cursor, TCP_HEADER_BYTES);
		if (!tcp)
			return -DROP_INVALID_PACKET;
		packet->tcp_flags = tcp[TCP_FLAGS_OFFSET];
		packet->sequence = *(const __be32 *)(tcp + TCP_SEQUENCE_OFFSET);
		packet->acknowledged = *(const __be32 *)(tcp + TCP_ACKNOWLEDGED_OFFSET);
		port = (const void *)tcp;
	} else if (!has_ports(packet->protocol) && !is_icmp(packet)) {
		return 0;
	} else {
		port = header_at(ctx, cursor, L4_PORTS_BYTES);
		if (!port)
			return -DROP_INVALID_PACKET;
		if (is_icmp(packet))
			return parse_icmp(packet, (const void *)port, is_quoted);
	}
	packet->source_port = port[0];
	packet->destination_port = port[1];
	return 0;
}
