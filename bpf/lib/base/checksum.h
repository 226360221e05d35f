/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Internet checksums (RFC 1071) of headers that the programs write themselves. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "maps/address.h"

static __always_inline __sum16 fold(__u32 sum)
{
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return ~sum;
}

static __always_inline __sum16 fold_long(__u64 sum)
{
	return fold((sum & 0xffff) + (sum >> 16));
}

/* Sum a short buffer without a helper call. `bytes` must be a constant multiple of 4. */
static __always_inline __u64 sum_of(const void *start, __u32 bytes)
{
	__u64 sum = 0;

	for (__u32 i = 0; i < bytes / 4; i++)
		sum += ((const __u32 *)start)[i];
	return sum;
}

/* Return the checksum of a buffer whose checksum field is 0. `bytes` must be a constant multiple of
 * 4. */
static __always_inline __sum16 checksum(void *start, __u32 bytes)
{
	return fold(bpf_csum_diff(NULL, 0, start, bytes, 0));
}

/* Return an ICMPv6 checksum, with the pseudo-header of RFC 8200, section 8.1. `addresses` points to
 * the source address followed by the destination address, as in the IPv6 header. */
static __always_inline __sum16 icmp6_checksum(void *addresses, void *start, __u32 bytes)
{
	struct {
		__be32 length;
		__be32 protocol;
	} tail = {bpf_htonl(bytes), bpf_htonl(IPPROTO_ICMP6)};
	__s64 sum;

	sum = bpf_csum_diff(NULL, 0, addresses, 2 * sizeof(struct address), 0);
	sum = bpf_csum_diff(NULL, 0, (void *)&tail, sizeof(tail), sum);
	return fold(bpf_csum_diff(NULL, 0, start, bytes, sum));
}
