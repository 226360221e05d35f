/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Quotas of flows: an endpoint may hold a part of what is free, and so never takes the last of it;
 * the tables evict nobody's flow, as long as the agent removes those that have ended.
 *
 * While the agent is away nothing is limited: nobody counts what ended, and the tables evict what
 * has idled long.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/clock.h"
#include "lib/conntrack.h"
#include "lib/drop_reasons.h"
#include "lib/likely.h"
#include "lib/packet.h"
#include "maps/conntrack.h"
#include "maps/quota.h"

static __always_inline struct flow_account *flow_account(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&cilia_flow_account, &zero);
}

static __always_inline struct flow_share *flow_share_of(const struct ct_entry *entry, __u32 ipv6)
{
	__u32 index =
	    entry->endpoint % FLOW_SHARE_ENDPOINTS * 4 + (entry->is_outgoing & 1) * 2 + ipv6;

	return bpf_map_lookup_elem(&cilia_flow_shares, &index);
}

static __always_inline bool is_limited(const struct flow_account *account, __u32 ipv6)
{
	return account->capacity[ipv6] && coarse_now() - account->last_swept <= account->lease;
}

/* Parts of its share that an endpoint has to hold. */
enum {
	SHARE_HALF = 4,
	SHARE_CROWDED = 7,
	SHARE_WHOLE = 8,
};

/* Tell whether an endpoint holds so many eighths of its share, or more. CPUs that ask at the same
 * time may each give it one flow more. */
static __always_inline bool holds(const struct flow_account *account,
				  const struct flow_share *share, __u32 ipv6, __u32 eighths)
{
	__u32 held = account->created[ipv6] - account->removed[ipv6];
	__u32 capacity = account->capacity[ipv6], own = share->created - share->removed;

	if (!is_limited(account, ipv6))
		return false;
	if (held >= capacity)
		return true;
	return (__u64)own * 256 * SHARE_WHOLE >=
	       (__u64)(capacity - held) * account->share * eighths;
}

static __always_inline void charge(struct flow_account *account, struct flow_share *share,
				   __u32 ipv6)
{
	__sync_fetch_and_add(&account->created[ipv6], 1);
	__sync_fetch_and_add(&share->created, 1);
}

/* Name whom a new flow is charged to, by the ids of its initiator and responder, 0 where they live
 * elsewhere. */
static __always_inline void name_payer(struct ct_entry *entry, const __u16 *endpoint)
{
	entry->is_outgoing = endpoint[0] != 0;
	entry->endpoint = endpoint[0] ?: endpoint[1];
}

/* Tell whether an endpoint may have another flow. The agent is told when it has to sweep sooner. */
static __always_inline bool has_room(struct flow_account *account, const struct flow_share *share,
				     __u32 ipv6)
{
	if (likely(!holds(account, share, ipv6, SHARE_CROWDED)))
		return true;
	if (!account->is_pressed)
		account->is_pressed = 1;
	return !holds(account, share, ipv6, SHARE_WHOLE);
}

/* Charge a new flow to its endpoint; returns 0 or a verdict. */
static __noinline int charge_flow(const struct packet *packet, struct ct_entry *entry)
{
	__u32 ipv6 = packet->family == 6;
	struct flow_account *account = flow_account();
	struct flow_share *share = flow_share_of(entry, ipv6);

	if (!account || !share)
		return 0;
	if (!has_room(account, share, ipv6))
		return -DROP_CT_QUOTA;
	entry->born = account->sweep;
	charge(account, share, ipv6);
	return 0;
}

/* Take back the charge of a flow that is gone. The agent's present sweep hasn't counted one that
 * was created since it began; of an older one it may say later that it was there. */
static __always_inline void discharge(struct flow_account *account, struct flow_share *share,
				      __u32 ipv6, bool is_younger)
{
	if (is_younger) {
		__sync_fetch_and_add(&account->created[ipv6], -1);
		__sync_fetch_and_add(&share->created, -1);
	} else {
		__sync_fetch_and_add(&account->removed[ipv6], 1);
		__sync_fetch_and_add(&share->removed, 1);
	}
}

/* Take back the charge of a flow that another CPU has entered meanwhile, or that found no room. */
static __noinline void discharge_flow(const struct packet *packet, const struct ct_entry *entry)
{
	__u32 ipv6 = packet->family == 6;
	struct flow_account *account = flow_account();
	struct flow_share *share = flow_share_of(entry, ipv6);

	if (account && share)
		discharge(account, share, ipv6, entry->born == account->sweep);
}

/* Enter a new flow that is charged, or take that back; returns 0, -EEXIST or -ENOSPC. No flow makes
 * room for it while quotas hold. */
static __always_inline int enter_charged(const struct packet *packet, const union ct_key *key,
					 const struct ct_entry *entry)
{
	const struct flow_account *account = flow_account();
	bool is_kept = account && is_limited(account, packet->family == 6);
	int error = store_entry(packet->family, key, entry, is_kept ? 0 : STORE_EVICTS);

	if (error)
		discharge_flow(packet, entry);
	return error;
}

/* Forget an entry, and take back its charge. */
static __always_inline void forget_flow(const struct packet *packet, const union ct_key *key,
					const struct ct_entry *entry)
{
	__u32 ipv6 = packet->family == 6, born = entry->born;
	struct flow_account *account = flow_account();
	struct flow_share *share = flow_share_of(entry, ipv6);

	if (account && share && !remove_entry(packet->family, key))
		discharge(account, share, ipv6, born == account->sweep);
}

/* Tell whether a connection is to be forgotten with its last packet, since its endpoint holds half
 * of its share: who opens and closes many a second doesn't have to wait for the agent. What comes
 * late of such a connection belongs to none then. */
static __always_inline bool forgets_closed(__u32 family, const struct ct_entry *entry)
{
	const struct flow_account *account = flow_account();
	const struct flow_share *share = flow_share_of(entry, family == 6);

	return account && share && holds(account, share, family == 6, SHARE_HALF);
}

/* Forget a closed connection if so; tells whether it did. */
static __noinline bool forget_closed(const struct packet *packet, const union ct_key *key,
				     const struct ct_entry *entry)
{
	if (!forgets_closed(packet->family, entry))
		return false;
	forget_flow(packet, key, entry);
	return true;
}
