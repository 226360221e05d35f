/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Uplinks without an Ethernet header, such as tun, WireGuard and PPP devices.
 *
 * The programs add a header, so that every stage sees an Ethernet frame. At ingress the kernel
 * skips that header when it passes the packet on. At egress no helper can remove it, but a redirect
 * to such a device does. The packet is therefore redirected to its own device once more. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/count.h"
#include "lib/base/drop_reasons.h"
#include "lib/lookup/route.h"
#include "maps/device.h"

/* Value of tc_index that marks a packet's second pass through to_uplink. The packet mark is not
 * used for this, because it belongs to the packet's sender. */
#define STRIPPED_INDEX 0xc11b

/* Return true if the current device has no Ethernet header. The agent lists such a device before it
 * attaches the programs, as DEVICE_UNKNOWN. */
static __always_inline bool is_l3_device(struct __sk_buff *ctx)
{
	const struct device *device = has_l3_devices ? lookup_device(ctx->ifindex) : NULL;

	return device && device->is_l3;
}

/* Return true if the current device applies IPsec to the packets that are routed to it. */
static __always_inline bool is_ipsec_device(struct __sk_buff *ctx)
{
	const struct device *device = has_l3_devices ? lookup_device(ctx->ifindex) : NULL;

	return device && device->is_l3 == L3_IPSEC;
}

static __always_inline bool is_ip(struct __sk_buff *ctx)
{
	return ctx->protocol == bpf_htons(ETH_P_IP) || ctx->protocol == bpf_htons(ETH_P_IPV6);
}

/* Put an Ethernet header in front of a packet; returns non-zero if it failed and counted a drop. */
__noinline int add_ethernet_header(struct __sk_buff *ctx, __u32 hook)
{
	struct ethhdr ethernet = {.h_proto = ctx->protocol};

	__builtin_memcpy(ethernet.h_dest, gateway_mac, ETH_ALEN);
	__builtin_memcpy(ethernet.h_source, gateway_mac, ETH_ALEN);
	if (!bpf_skb_change_head(ctx, ETH_HLEN, 0) &&
	    !bpf_skb_store_bytes(ctx, 0, &ethernet, sizeof(ethernet), 0))
		return 0;
	count(DROP_INVALID_PACKET, hook, ctx->len);
	return -1;
}

/* Return true if the IP header starts at most `offset` bytes into `linear` bytes of linear data. */
__noinline bool starts_within(struct __sk_buff *ctx, __u32 linear, __u32 offset)
{
	__u8 byte;

	return offset >= linear ||
	       !bpf_skb_load_bytes_relative(ctx, linear - offset - 1, &byte, 1, BPF_HDR_START_NET);
}

/* Return true if an Ethernet header precedes the IP header. That can also be so on a device without
 * one: egress_uplink adds a header, and an xfrm interface keeps that of the ESP packet. */
__noinline bool has_ethernet_header(struct __sk_buff *ctx)
{
	__u32 linear = (long)ctx->data_end - (long)ctx->data;

	return starts_within(ctx, linear, ETH_HLEN) && !starts_within(ctx, linear, ETH_HLEN - 1);
}

/* Send a frame through the current device without its Ethernet header; returns a TC action. */
static __always_inline int strip_ethernet_header(struct __sk_buff *ctx)
{
	ctx->tc_index = STRIPPED_INDEX;
	return bpf_redirect(ctx->ifindex, 0);
}

/* Return true if a packet comes from strip_ethernet_header(), and remove its marker. */
static __always_inline bool was_stripped(struct __sk_buff *ctx)
{
	if (ctx->tc_index != STRIPPED_INDEX)
		return false;
	ctx->tc_index = 0;
	return true;
}
