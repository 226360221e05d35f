/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Rewrite of an SCTP port, with an update of the packet's CRC32c (RFC 9260, appendix A).
 *
 * The CRC covers no addresses. It is linear, so a change of the ports changes it by the CRC of the
 * changed bits followed by zeros up to the packet's end. That is a multiplication by a power of x,
 * which reads no payload, and which leaves a wrong CRC wrong.
 *
 * Polynomials are in the CRC's reflected form: the highest bit is the coefficient of x^0. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/parse/cursor.h"
#include "lib/parse/fragment.h"
#include "lib/parse/l4.h"
#include "lib/parse/offload.h"

#define CRC32C_POLYNOMIAL 0x82f63b78
#define CRC32C_ONE        0x80000000
#define SCTP_HEADER_BYTES 12
#define SCTP_MAX_CHUNKS   4 /* chunks that are read of a first fragment */

/* Return `value` if the lowest bit of `bit` is set, or else 0. A branch would double the verifier's
 * paths in each round of a loop. */
static __always_inline __u32 select_by_bit(__u32 value, __u32 bit)
{
	__u32 mask = -(bit & 1);

	barrier_var(mask);
	return value & mask;
}

static __always_inline __u32 crc_times_x(__u32 value)
{
	return value >> 1 ^ select_by_bit(CRC32C_POLYNOMIAL, value);
}

static __always_inline __u32 crc_multiply(__u32 one, __u32 other)
{
	__u32 product = 0;

#pragma nounroll
	for (int bit = 0; bit < 32; bit++)
		product = crc_times_x(product) ^ select_by_bit(one, other >> bit);
	return product;
}

/* Return the change of the CRC of a packet of `bytes` bytes, whose first four bytes change by
 * `difference`. Both words are little-endian. The result is difference * x^(8 * bytes). */
static __always_inline __u32 crc_change(__u32 difference, __u32 bytes)
{
	__u32 power = CRC32C_ONE, exponent = bytes * 8;

#pragma nounroll
	for (int bit = 18; bit >= 0; bit--) {
		power = crc_multiply(power, power);
		power ^= select_by_bit(power ^ crc_times_x(power), exponent >> bit);
	}
	return crc_multiply(power, difference);
}

/* Return the length of a whole SCTP packet, or 0 if it is unknown.
 *
 * A first fragment does not have that length. A sender fragments only a packet whose last chunk was
 * cut before the path MTU shrank, so the packet ends with the chunk that the fragment cuts off. If
 * more chunks follow, the receiver finds a wrong CRC. */
static __always_inline __u32 sctp_bytes(struct __sk_buff *ctx, const struct packet *packet)
{
	__u32 present = payload_bytes(ctx, packet), bytes = SCTP_HEADER_BYTES;
	__be16 chunk[2]; /* type and flags; length without padding */

	if (!packet->fragment)
		return present;
	for (int i = 0; i < SCTP_MAX_CHUNKS; i++) {
		if (bpf_skb_load_bytes(ctx, packet->offset + bytes, chunk, sizeof(chunk)))
			return 0;
		bytes += (bpf_ntohs(chunk[1]) + 3) & ~3;
		if (bytes > present)
			return bytes;
	}
	return 0;
}

/* Write a new source or destination port into an SCTP packet; returns 0 or a verdict.
 *
 * With checksum offload the CRC is still 0, and must stay so. Before Linux 6.2 a program cannot see
 * the offload, so it takes every CRC of 0 for one. */
__noinline int rewrite_sctp_port(struct __sk_buff *ctx, const struct packet *packet,
				 __u32 is_source, __u32 port)
{
	__u32 l4, bytes, crc = 0, difference;
	__be16 field = port;

	if (!packet)
		return -DROP_INVALID_PACKET;
	difference = is_source ? field ^ packet->source_port
			       : (__u32)(field ^ packet->destination_port) << 16;
	if (!difference || packet->is_error || packet->fragment == FRAGMENT_LATER)
		return 0;
	l4 = packet->offset;
	bytes = sctp_bytes(ctx, packet);
	if (bytes < SCTP_HEADER_BYTES ||
	    bpf_skb_load_bytes(ctx, l4 + SCTP_CHECKSUM_OFFSET, &crc, sizeof(crc)))
		return packet->fragment ? -DROP_FRAGMENT : -DROP_INVALID_PACKET;
	if (crc || (reads_offload && checksum_state(ctx) != CHECKSUM_PARTIAL))
		crc ^= crc_change(difference, bytes);
	if (bpf_skb_store_bytes(ctx, l4 + SCTP_CHECKSUM_OFFSET, &crc, sizeof(crc),
				BPF_F_RECOMPUTE_CSUM) ||
	    bpf_skb_store_bytes(ctx, l4 + (is_source ? 0 : sizeof(field)), &field, sizeof(field),
				BPF_F_RECOMPUTE_CSUM))
		return -DROP_INVALID_PACKET;
	return 0;
}
