/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* DNS over UDP: reads the message of a packet, limits a query's EDNS size, and rewrites a packet
 * into an empty response. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <linux/udp.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/dns/parse.h"
#include "lib/emit/reject.h"
#include "lib/parse/fragment.h"
#include "lib/parse/l4.h"
#include "lib/scratch/dns.h"

#define MAX_EDNS_BYTES  1232 /* fits the smallest IPv6 MTU */
#define MAX_REPLY_BYTES 272  /* the header and the longest question, in whole words */

/* Copy a packet's DNS message to `dns`. The copy is marked as partial if the packet is a fragment,
 * is too long, or is a GSO packet. Paged data is made linear first, because its sender could
 * otherwise change it after the check. `bytes` is the length of the IP payload. */
__noinline int load_datagram(struct __sk_buff *ctx, const struct packet *packet,
			     struct dns_context *dns, __u32 is_fragment, __u32 bytes)
{
	struct udphdr udp = {};

	if (!packet || !dns)
		return 0;
	dns->message.bytes = 0;
	if (bytes <= sizeof(udp) || bpf_skb_pull_data(ctx, ctx->len) ||
	    bpf_skb_load_bytes(ctx, packet->offset, &udp, sizeof(udp)))
		return 0;
	dns->message.is_partial =
	    is_fragment || ctx->gso_size || bytes > sizeof(udp) + DNS_LIMIT_BYTES;
	if (!dns->message.is_partial && bpf_ntohs(udp.len) != bytes)
		return 0;
	bytes = bytes > sizeof(udp) + DNS_LIMIT_BYTES ? DNS_LIMIT_BYTES : bytes - sizeof(udp);
	if (!bpf_skb_load_bytes(ctx, packet->offset + sizeof(udp), dns->message.byte,
				bounded(bytes - 1, DNS_LIMIT_BYTES) + 1))
		dns->message.bytes = bytes;
	return 0;
}

/* Lower the EDNS size of a query, so that its answer needs no fragments. A query with further
 * records may be signed, and stays as it is. */
__noinline int limit_edns(struct __sk_buff *ctx, const struct packet *packet,
			  struct dns_message *message)
{
	__be16 limit = bpf_htons(MAX_EDNS_BYTES);
	__u32 opt, size, offset;

	if (!packet || !message)
		return 0;
	opt = message->question_end;
	size = field_at(message, opt + 3);
	if (field_at(message, DNS_ANSWERS) || field_at(message, DNS_AUTHORITIES) ||
	    field_at(message, DNS_ADDITIONALS) != 1 ||
	    opt + 1 + DNS_RECORD_HEADER > message->bytes || *bytes_at(message, opt) ||
	    field_at(message, opt + 1) != DNS_OPT || size <= MAX_EDNS_BYTES)
		return 0;
	offset = packet->offset + sizeof(struct udphdr) + opt + 3;
	if (bpf_skb_store_bytes(ctx, offset, &limit, sizeof(limit), 0))
		return 0;
	/* At an odd offset, the field's bytes are swapped in the checksum. */
	return bpf_l4_csum_replace(
	    ctx, checksum_offset(IPPROTO_UDP, packet->offset), offset & 1 ? size : bpf_htons(size),
	    offset & 1 ? MAX_EDNS_BYTES : limit, BPF_F_MARK_MANGLED_0 | sizeof(limit));
}

/* Reduce the parsed message to a response with its question and `flags`, padded with zeros. */
static __always_inline void make_empty_response(struct dns_message *message, __u32 flags)
{
	__be16 *header = (void *)message->byte;

	flags |= DNS_RESPONSE | DNS_RECURSION_AVAILABLE |
		 (field_at(message, DNS_FLAGS) & (DNS_OPCODE | DNS_RECURSION_DESIRED));
	header[DNS_FLAGS / 2] = bpf_htons(flags);
	header[DNS_ANSWERS / 2] = header[DNS_AUTHORITIES / 2] = header[DNS_ADDITIONALS / 2] = 0;
	message->bytes = message->question_end;
	*(__u32 *)bytes_at(message, message->bytes) = 0;
}

/* Rewrite a frame into an empty response to `query`; returns non-zero on failure. `query->offset`
 * is that of the frame's UDP header. The checksum is written as in write_reset(). */
__noinline int write_empty_response(struct __sk_buff *ctx, const struct packet *query,
				    struct dns_message *message, __u32 flags)
{
	__u32 l4, length;
	struct udphdr udp;
	__s64 sum;

	if (!query || !message)
		return -1;
	make_empty_response(message, flags);
	l4 = min_l4_offset(query->family);
	length = sizeof(udp) + message->bytes;
	udp = (struct udphdr){query->destination_port, query->source_port, bpf_htons(length), 0};
	/* Only a change of length makes the kernel discard the device's sum of the old bytes. */
	if (bpf_skb_change_tail(ctx, query->offset + length + 1, 0) ||
	    bpf_skb_change_tail(ctx, query->offset + length, 0))
		return -1;
	if (query->offset != l4 &&
	    bpf_skb_adjust_room(ctx, l4 - query->offset, BPF_ADJ_ROOM_NET, 0))
		return -1;
	if (bpf_skb_store_bytes(ctx, l4, &udp, sizeof(udp), 0) ||
	    bpf_skb_store_bytes(ctx, l4 + sizeof(udp), message->byte,
				bounded(message->bytes - 1, MAX_REPLY_BYTES) + 1, 0) ||
	    write_reply_ip(ctx, query, length))
		return -1;
	sum = bpf_csum_diff(NULL, 0, (void *)&query->source, 2 * sizeof(struct address),
			    bpf_htons(IPPROTO_UDP + length));
	if (bpf_l4_csum_replace(ctx, checksum_offset(IPPROTO_UDP, l4), 0, sum, BPF_F_PSEUDO_HDR))
		return -1;
	sum = bpf_csum_diff(NULL, 0, (void *)&udp, sizeof(udp), 0);
	sum = bpf_csum_diff(NULL, 0, (void *)message->byte,
			    bounded((message->bytes + 3) & ~3, MAX_REPLY_BYTES + 1), sum);
	return bpf_l4_csum_replace(ctx, checksum_offset(IPPROTO_UDP, l4), 0, sum,
				   BPF_F_MARK_MANGLED_0 | BPF_F_MARK_ENFORCE);
}
