/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Validation of the offloads that a packet requests. An offload runs after policy, so it must not
 * change the headers that policy evaluated.
 *
 * With PACKET_VNET_HDR, a pod chooses where a checksum is written and how a large packet is
 * segmented. struct __sk_buff does not expose these settings, so they are read from the kernel's
 * struct sk_buff. That needs Linux 6.2. On older kernels the check is off, and the agent's status
 * shows this.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_core_read.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/kfuncs.h"
#include "lib/base/packet.h"
#include "lib/parse/icmp.h"
#include "lib/parse/l4.h"

/* These constants and structs mirror the kernel's include/linux/skbuff.h. */
#define CHECKSUM_COMPLETE 2
#define CHECKSUM_PARTIAL  3

enum {
	GSO_TCPV4 = 1 << 0,
	GSO_TCPV6 = 1 << 4,
	GSO_TUNNEL = 0x3f << 6, /* GRE, IP in IP, UDP tunnels, each with or without checksum */
	GSO_SCTP = 1 << 14,
	GSO_UDP = 1 << 16,
	GSO_UDP_L4 = 1 << 17,
};

struct sk_buff___offload {
	__u8 ip_summed : 2;
	__u16 csum_start; /* offset from `head` */
	__u16 csum_offset;
	unsigned int end; /* offset of struct skb_shared_info from `head`, after the linear data */
	unsigned char *head;
	unsigned char *data;
} __attribute__((preserve_access_index));

struct skb_shared_info {
	unsigned int gso_type;
} __attribute__((preserve_access_index));

/* Return the ip_summed of a packet. If it cannot be read, return CHECKSUM_COMPLETE, so that the
 * caller leaves checksum updates to the kernel's helpers. */
static __always_inline __u32 checksum_state(struct __sk_buff *ctx)
{
	const struct sk_buff___offload *skb;

	if (!reads_offload)
		return CHECKSUM_COMPLETE;
	skb = bpf_cast_to_kern_ctx(ctx);
	return BPF_CORE_READ_BITFIELD(skb, ip_summed);
}

/* Return true if a checksum offload is safe. The sum starts at offset `start` and is written at
 * `start` + `field`. It must be the checksum of the packet's own L4 header, or start after all
 * parsed headers, as it does when a pod runs its own tunnel. */
static __always_inline bool fits_checksum(const struct packet *packet, __u32 start, __u32 field)
{
	__u32 l4 = packet->offset, bytes = L4_PORTS_BYTES;

	if (!has_ports(packet->protocol) && !is_icmp(packet))
		return start >= l4;
	if (packet->fragment == FRAGMENT_LATER)
		return start >= l4;
	if (packet->is_error)
		return false;
	if (start == l4)
		return l4 + field == checksum_offset(packet->protocol, l4);
	if (packet->protocol == IPPROTO_TCP)
		bytes = TCP_HEADER_BYTES;
	return start >= l4 + bytes;
}

/* Return true unless a packet requests a checksum offload other than that of its TCP or UDP header
 * at offset `l4`. */
static __always_inline bool has_l4_checksum_offload(struct __sk_buff *ctx, __u8 protocol, __u32 l4)
{
	const struct sk_buff___offload *skb;

	if (!reads_offload)
		return true;
	skb = bpf_cast_to_kern_ctx(ctx);
	if (BPF_CORE_READ_BITFIELD(skb, ip_summed) != CHECKSUM_PARTIAL)
		return true;
	return skb->csum_start - (__u32)(skb->data - skb->head) == l4 &&
	       l4 + skb->csum_offset == checksum_offset(protocol, l4);
}

/* Return true if the segmentation type of a GSO packet matches its headers. This needs
 * `reads_offload`. */
static __always_inline bool fits_segmentation(struct __sk_buff *ctx, __u32 family, __u32 protocol)
{
	const struct sk_buff___offload *skb = bpf_cast_to_kern_ctx(ctx);
	const struct skb_shared_info *shared =
	    bpf_rdonly_cast(skb->head + skb->end, bpf_core_type_id_kernel(struct skb_shared_info));
	__u32 type = shared->gso_type;

	if (protocol == IPPROTO_TCP)
		return type & (family == 6 ? GSO_TCPV6 : GSO_TCPV4) &&
		       !(type & (GSO_UDP | GSO_UDP_L4 | GSO_TUNNEL));
	if (protocol == IPPROTO_UDP)
		return type & (GSO_UDP | GSO_UDP_L4 | GSO_TUNNEL);
	return type & (protocol == IPPROTO_SCTP ? GSO_SCTP : GSO_TUNNEL);
}

/* Check the offloads of a packet that a pod sends; returns 0 or a verdict. */
static __always_inline int check_offload(struct __sk_buff *ctx, const struct packet *packet)
{
	const struct sk_buff___offload *skb;

	if (!reads_offload)
		return 0;
	skb = bpf_cast_to_kern_ctx(ctx);
	if (BPF_CORE_READ_BITFIELD(skb, ip_summed) == CHECKSUM_PARTIAL &&
	    !fits_checksum(packet, skb->csum_start - (__u32)(skb->data - skb->head),
			   skb->csum_offset))
		return -DROP_INVALID_OFFLOAD;
	if (!ctx->gso_size)
		return 0;
	if (packet->fragment || packet->is_error) /* these must not be segmented */
		return -DROP_INVALID_OFFLOAD;
	return fits_segmentation(ctx, packet->family, packet->protocol) ? 0 : -DROP_INVALID_OFFLOAD;
}
