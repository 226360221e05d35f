/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Router pods: pods that may send with addresses from outside the cluster, as a VPN server does.
 *
 * Such an address is located at its router, so it has the router's identity and policy. Only the
 * flow's conntrack entry links the two; see lib/policy/routers.h. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/route.h"
#include "maps/conntrack.h"
#include "maps/device.h"

/* Bit of `source_ifindex`: the side's address is behind a router pod. The fast path does not know
 * the bit, so it leaves this side's packets to the stages. */
#define SOURCE_ROUTER 0x08000000
/* Bit of a location's `flags`, which no endpoint has: the address is behind a router pod. */
#define LOCATION_ROUTER 8

static __always_inline bool is_router_side(const struct ct_side *side)
{
	return side->source_ifindex & SOURCE_ROUTER;
}

static __always_inline bool is_behind_router(const struct location *end)
{
	return end->flags & LOCATION_ROUTER;
}

/* Return the address of the local router pod behind a device, or NULL if there is none. */
static __always_inline const struct address *router_address(__u32 ifindex, __u32 family)
{
	const struct device *device = lookup_device(ifindex);

	if (!device || device->role != DEVICE_ROUTER)
		return NULL;
	return family == 6 ? &device->ipv6 : &device->ipv4;
}

/* Write the source MAC address that marks a router's packet with a foreign source in the tunnel. */
static __always_inline void write_router_mac(__u8 *mac)
{
	write_gateway_mac(mac);
	mac[ETH_ALEN - 1] = 'r';
}
