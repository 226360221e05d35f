/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* ICMP and ICMPv6: requests with an identifier, their replies, and errors.
 *
 * A request is given its identifier as the source port and its type as the destination port. Its
 * reply is given the same two ports, swapped. Each pair of identifier and type is therefore one
 * flow, and policy matches the type like a destination port. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"

/* Length of a UDP header and of an ICMP echo header. An ICMP error quotes at least this much of the
 * L4 header. */
#define L4_PORTS_BYTES 8

#define MAX_L4_OFFSET 512

/* Header of a request or reply (RFC 792, RFC 4443, RFC 8335). It is defined here because
 * linux/icmp.h needs a C library. */
struct icmp_echo {
	__u8 type;
	__u8 code;
	__be16 checksum;
	__be16 id;
	__be16 sequence;
};

enum {
	ICMP_ECHOREPLY = 0,
	ICMP_DEST_UNREACH = 3,
	ICMP_ECHO = 8,
	ICMP_TIME_EXCEEDED = 11,
	ICMP_PARAMETERPROB = 12,
	ICMP_TIMESTAMP = 13,
	ICMP_TIMESTAMPREPLY = 14,
	ICMP_EXTENDED_ECHO = 42,
	ICMP_EXTENDED_ECHOREPLY = 43,
};

enum {
	ICMP6_DEST_UNREACH = 1,
	ICMP6_PACKET_TOO_BIG = 2,
	ICMP6_PARAMETERPROB = 4,
	ICMP6_ECHO = 128,
	ICMP6_ECHOREPLY = 129,
	MLD_QUERY = 130,
	MLD_DONE = 132,
	ND_ROUTER_SOLICIT = 133,
	ND_NEIGHBOUR_SOLICIT = 135,
	ND_NEIGHBOUR_ADVERT = 136,
	ND_REDIRECT = 137,
	MLD2_REPORT = 143,
	ICMP6_EXTENDED_ECHO = 160,
	ICMP6_EXTENDED_ECHOREPLY = 161,
};

/* Return the request type that belongs to a request or reply type, or 0 for any other type. */
static __always_inline __u8 icmp_request_type(__u8 family, __u8 type)
{
	if (family == 6) {
		if (type == ICMP6_ECHO || type == ICMP6_ECHOREPLY)
			return ICMP6_ECHO;
		return type == ICMP6_EXTENDED_ECHO || type == ICMP6_EXTENDED_ECHOREPLY
			   ? ICMP6_EXTENDED_ECHO
			   : 0;
	}
	if (type == ICMP_ECHO || type == ICMP_ECHOREPLY)
		return ICMP_ECHO;
	if (type == ICMP_TIMESTAMP || type == ICMP_TIMESTAMPREPLY)
		return ICMP_TIMESTAMP;
	return type == ICMP_EXTENDED_ECHO || type == ICMP_EXTENDED_ECHOREPLY ? ICMP_EXTENDED_ECHO
									     : 0;
}

/* Return true if a parsed ICMP message is a request. The types of ICMP and ICMPv6 requests do not
 * overlap, so the family is not checked. */
static __always_inline bool is_icmp_request(const struct packet *packet)
{
	__u8 type = packet->icmp_type;

	return type == ICMP_ECHO || type == ICMP_TIMESTAMP || type == ICMP_EXTENDED_ECHO ||
	       type == ICMP6_ECHO || type == ICMP6_EXTENDED_ECHO;
}

/* Return true if a packet is an ICMP reply. The packet must not be an ICMP error. */
static __always_inline bool is_icmp_reply(const struct packet *packet)
{
	return is_icmp(packet) && !is_icmp_request(packet);
}

static __always_inline bool is_neighbour_discovery(const struct packet *packet)
{
	return packet->protocol == IPPROTO_ICMP6 && packet->icmp_type >= ND_ROUTER_SOLICIT &&
	       packet->icmp_type <= ND_REDIRECT;
}

/* Return true for the messages that every IPv6 host sends when a link comes up (RFC 4862):
 * duplicate address detection, router solicitations and multicast listener messages. They have no
 * receiver on a pod's link. */
static __always_inline bool is_autoconfiguration(const struct packet *packet)
{
	if (packet->protocol != IPPROTO_ICMP6)
		return false;
	if (packet->icmp_type == ND_NEIGHBOUR_SOLICIT) /* duplicate address detection */
		return is_no_address(&packet->source);
	return packet->icmp_type == ND_ROUTER_SOLICIT || packet->icmp_type == MLD2_REPORT ||
	       (packet->icmp_type >= MLD_QUERY && packet->icmp_type <= MLD_DONE);
}

static __always_inline bool is_icmp_error(const struct packet *packet, __u8 type)
{
	if (packet->family == 6)
		return type >= ICMP6_DEST_UNREACH && type <= ICMP6_PARAMETERPROB;
	return type == ICMP_DEST_UNREACH || type == ICMP_TIME_EXCEEDED ||
	       type == ICMP_PARAMETERPROB;
}

/* Parse an ICMP header; returns 0 or a verdict. For an error this only sets `is_error`, and
 * parse_quoted() finds the flow later. An error about another error is invalid (RFC 1122,
 * 3.2.2). */
static __always_inline int parse_icmp(struct packet *packet, const struct icmp_echo *icmp,
				      bool is_quoted)
{
	__be16 request = bpf_htons(icmp_request_type(packet->family, icmp->type));

	packet->icmp_type = icmp->type;
	if (!is_quoted)
		packet->icmp_code = icmp->code;
	if (request) {
		packet->source_port = is_icmp_request(packet) ? icmp->id : request;
		packet->destination_port = is_icmp_request(packet) ? request : icmp->id;
		return 0;
	}
	if (is_quoted || !is_icmp_error(packet, icmp->type))
		return -DROP_UNKNOWN_ICMP_TYPE;
	packet->is_error = true;
	return 0;
}
