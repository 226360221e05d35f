/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Learning of a pod's MAC address from its ARP and neighbour discovery messages. The address
 * changes if a chained CNI plugin sets it, or if a virtual machine is bridged to the pod's device.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/parse/cursor.h"
#include "maps/address.h"
#include "maps/endpoint.h"
#include "maps/policy.h"

/* Return the value of the ENDPOINT_MAC_LEARNT bits for the current second. It is never 0. */
static __always_inline __u32 current_second(void)
{
	__u32 unit = ENDPOINT_MAC_LEARNT & -ENDPOINT_MAC_LEARNT;

	return (1 + coarse_now() / ticks_per_second % (ENDPOINT_MAC_LEARNT / unit)) * unit;
}

/* Invalidate the conntrack entries of an address, so that the next packet of each flow looks up its
 * next hop again; see cilia_change. */
static __always_inline void renew_flows(const struct address *address)
{
	__u32 zero = 0, bucket = bucket_of(address);
	__u32 *changes = bpf_map_lookup_elem(&cilia_addresses, &bucket);
	__u32 *counter = bpf_map_lookup_elem(&cilia_change, &zero);

	if (!changes || !counter)
		return;
	memory_barrier();
	__sync_fetch_and_add(changes, 1);
	memory_barrier();
	__sync_fetch_and_add(counter, CHANGE_DONE);
}

/* Store `mac` as the MAC address of the pod that announced it for `address`; returns 0 or a
 * verdict.
 *
 * The message is ignored unless the address is the pod's own and `mac` is the frame's source. Each
 * change takes all flows of the node off the fast path for one packet, so an address may change
 * only once in a second. A message that comes sooner is dropped, and the pod sends it again. */
static __noinline int learn_mac(struct __sk_buff *ctx, const struct address *address,
				const __u8 *mac)
{
	struct endpoint_key key = {.address = *address};
	struct endpoint *endpoint = bpf_map_lookup_elem(&cilia_endpoints, &key);
	__u32 second = current_second();

	if (!endpoint || endpoint->ifindex != ctx->ifindex || !has_mac(ctx, mac) ||
	    has_mac(ctx, endpoint->mac))
		return 0;
	if (mac[0] & 1 || (endpoint->flags & ENDPOINT_MAC_LEARNT) == second)
		return -DROP_INVALID_MAC;
	copy_mac(endpoint->mac, mac);
	endpoint->flags = (endpoint->flags & ~ENDPOINT_MAC_LEARNT) | second;
	renew_flows(address);
	return 0;
}
