/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Parsing cursor: the offset of the next header, and the end of the packet.
 *
 * The cursor has offsets instead of pointers, because bpf_skb_pull_data() and every other helper
 * that moves packet data invalidates pointers into the packet.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

struct cursor {
	__u32 offset; /* offset of the next header from the start of the frame */
	__u32 end;    /* offset of the end of the packet; no header is read beyond it */
};

/* Value of `end` for a cursor that only the frame limits. Every read is checked against the frame
 * anyway, so the compiler omits the comparison with this value. */
#define FRAME_END (~0U)

/* Maximum value of the length field of an IP header. */
#define MAX_PACKET_BYTES 0xffff

static __always_inline bool is_in_frame(struct __sk_buff *ctx, const void *end)
{
	return end <= (void *)(long)ctx->data_end;
}

/* Return a pointer to the first `bytes` of the frame, or NULL if its linear data is shorter. */
static __always_inline void *frame_bytes(struct __sk_buff *ctx, __u32 bytes)
{
	void *start = (void *)(long)ctx->data;

	__builtin_assume(start != NULL); /* saves a second branch in the caller's NULL check */
	return start + bytes > (void *)(long)ctx->data_end ? NULL : start;
}

/* Return true if `mac` is the frame's source MAC address. */
static __always_inline bool has_mac(struct __sk_buff *ctx, const __u8 *mac)
{
	const __u16 *frame = frame_bytes(ctx, ETH_HLEN), *source = frame + ETH_ALEN / 2;

	return frame && *(const __u32 *)source == *(const __u32 *)mac &&
	       source[2] == *(const __u16 *)(mac + 4);
}

/* Return true if a frame belongs to a VLAN device on top of the current device. VLAN 0 carries only
 * a priority. */
static __always_inline bool is_for_vlan(struct __sk_buff *ctx)
{
	return ctx->vlan_present && ctx->vlan_tci & 0xfff;
}

/* Return a pointer to the `bytes` at the cursor, or NULL if they extend beyond the packet or beyond
 * the linear data. */
static __always_inline void *header_at(struct __sk_buff *ctx, const struct cursor *cursor,
				       __u32 bytes)
{
	void *start = (void *)(long)ctx->data + cursor->offset;

	__builtin_assume(start != NULL);
	if (start + bytes > (void *)(long)ctx->data_end || cursor->offset + bytes > cursor->end)
		return NULL;
	return start;
}

/* Return true if a packet is BIG TCP: a GSO packet that is too long for the length field of the IP
 * header at the cursor. That field is then 0. */
static __always_inline bool is_big_tcp(struct __sk_buff *ctx, const struct cursor *cursor)
{
	return ctx->gso_size && ctx->len > cursor->offset + MAX_PACKET_BYTES;
}

/* Set the end of the packet to `bytes` after the start of its IP header, which is at the cursor.
 * Data in the frame after that end is never read. Returns false if the frame is too short. A packet
 * that an ICMP error quotes (`is_quoted`) may be truncated. */
static __always_inline bool end_packet(struct __sk_buff *ctx, struct cursor *cursor, __u32 bytes,
				       bool is_quoted)
{
	__u32 end = cursor->offset + bytes;

	if (is_quoted) {
		if (end < cursor->end)
			cursor->end = end;
		return true;
	}
	cursor->end = end;
	return end <= ctx->len;
}

/* If the linear data has fewer than `min` bytes, pull `max` bytes into it, or the whole frame if
 * that is shorter. A few senders, such as AF_PACKET sockets, put the headers in paged data. */
static __always_inline void pull(struct __sk_buff *ctx, __u32 min, __u32 max)
{
	if ((void *)(long)ctx->data + min > (void *)(long)ctx->data_end)
		bpf_skb_pull_data(ctx, ctx->len < max ? ctx->len : max);
}
