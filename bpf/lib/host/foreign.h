/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Senders whose datagrams host_ingress has passed because they were for a foreign address.
 * Netfilter may still translate them to a socket of the host, so host_lookup evaluates them.
 *
 * A sender has an entry in cilia_host_young. Its key has no ports, because netfilter may change
 * both. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/host/flows.h"

#define FOREIGN_SECONDS 3

static __always_inline const struct host_flow *find_foreign(const struct address *sender,
							    __u32 seconds)
{
	struct nat_key key = {.remote = *sender, .is_reply = true};
	const struct host_flow *entry = bpf_map_lookup_elem(&cilia_host_young, &key);

	return entry && is_seen_within(entry, seconds) ? entry : NULL;
}

/* Return true if an address has been recorded as a sender within the last `seconds`. */
__noinline bool is_foreign_sender(const struct address *sender, __u32 seconds)
{
	return sender && find_foreign(sender, seconds);
}

/* Record the sender of the current packet, and the identity in its tunnel key. */
__noinline int record_foreign_sender(struct host_context *host, __u32 claimed)
{
	struct host_flow entry = {.claimed = claimed};
	struct nat_key key = {.is_reply = true};

	if (!host)
		return 0;
	host->is_foreign = true;
	entry.seen = host->now;
	key.remote = host->key.remote;
	bpf_map_update_elem(&cilia_host_young, &key, &entry, BPF_ANY);
	return 0;
}

/* Return true, once, if this CPU's latest packet on the general path was for a foreign address.
 * It may be 100 ms old, because a virtual CPU can pause in the middle of a packet. */
static __always_inline bool take_foreign_packet(void)
{
	struct host_context *latest = host_context(DNS_FOR_PACKETS);

	if (!latest || !latest->is_foreign)
		return false;
	latest->is_foreign = false;
	return coarse_now() - latest->now <= ticks_per_second / 10;
}
