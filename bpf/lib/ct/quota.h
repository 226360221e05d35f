/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Conntrack quotas. An endpoint may use a fraction of the free entries, so it can never take the
 * last of them. At its quota, a new TCP connection replaces one of the endpoint's own half-open
 * ones. No other flow needs to be evicted as long as the agent deletes the flows that have ended.
 *
 * Quotas do not apply while the agent is down, because ended flows are not counted then. A full
 * table evicts long-idle flows instead.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/clock.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/parse/l4.h"
#include "lib/table/search.h"
#include "lib/table/slots.h"
#include "lib/table/store.h"
#include "maps/conntrack.h"
#include "maps/quota.h"

/* A CPU adds its new flows to the node's total in batches, so that CPUs do not contend for one
 * cache line. The total is then off by less than one batch per CPU until the agent's next sweep.
 * The agent reserves more slots than that for each CPU. Small tables are counted exactly. */
#define MAX_FLOW_BATCH       32
#define SLOTS_PER_BATCH_FLOW 4096

/* Sets that are searched for a half-open flow. The oldest of several is evicted, so a handshake
 * that has just begun survives. The search ends early once it has a flow. */
#define MIN_HALF_OPEN_SETS 4
#define MAX_HALF_OPEN_SETS 32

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

/* Thresholds for uses_quota(), in eighths of an endpoint's quota. */
enum {
	QUOTA_HALF = 4,
	QUOTA_NEARLY_FULL = 7,
	QUOTA_FULL = 8,
};

/* Return true if an endpoint uses at least `eighths` eighths of its quota. CPUs that check at the
 * same time may each admit one more flow. */
static __always_inline bool uses_quota(const struct flow_account *account,
				       const struct flow_share *share, __u32 ipv6, __u32 eighths)
{
	__s32 total = account->created[ipv6] - account->removed[ipv6];
	__u32 held = total > 0 ? total : 0; /* batches can leave the total below zero */
	__u32 capacity = account->capacity[ipv6], own = share->created - share->removed;

	if (!is_limited(account, ipv6))
		return false;
	if (held >= capacity)
		return true;
	return (__u64)own * 256 * QUOTA_FULL >= (__u64)(capacity - held) * account->share * eighths;
}

/* Add `flows` to the counts of an endpoint and of the node: 1 for a new flow, or -1 to undo
 * that. */
static __always_inline void count_created(struct flow_account *account, struct flow_share *share,
					  __u32 ipv6, int flows)
{
	__u32 batch = account->capacity[ipv6] / SLOTS_PER_BATCH_FLOW;
	struct table_hand *hand = cpu_slots(ipv6 ? 6 : 4);

	__sync_fetch_and_add(&share->created, flows);
	if (!hand)
		return;
	if (batch > MAX_FLOW_BATCH)
		batch = MAX_FLOW_BATCH;
	hand->uncounted += flows;
	if ((__u32)(hand->uncounted < 0 ? -hand->uncounted : hand->uncounted) < batch)
		return;
	__sync_fetch_and_add(&account->created[ipv6], hand->uncounted);
	hand->uncounted = 0;
}

/* Set the quota owner of a new flow: the initiator if it is local, otherwise the responder.
 * `endpoint` has the endpoint IDs of the initiator and the responder, or 0 for one that is not
 * local. */
static __always_inline void set_quota_owner(struct ct_entry *entry, const __u16 *endpoint)
{
	entry->is_outgoing = endpoint[0] != 0;
	entry->endpoint = endpoint[0] ?: endpoint[1];
}

/* Return true if an endpoint's quota admits another flow. If the quota is nearly full, set
 * `is_pressed` so that the agent sweeps sooner. */
static __always_inline bool has_flow_quota(struct flow_account *account,
					   const struct flow_share *share, __u32 ipv6)
{
	if (likely(!uses_quota(account, share, ipv6, QUOTA_NEARLY_FULL)))
		return true;
	if (!account->is_pressed)
		account->is_pressed = 1;
	return !uses_quota(account, share, ipv6, QUOTA_FULL);
}

/* Subtract a deleted flow from its quota. The agent's current sweep ignores flows that were created
 * after it began (`is_young`), so their creation is undone. The sweep may already have counted an
 * older flow, so that flow is counted as removed. */
static __always_inline void count_deleted(struct flow_account *account, struct flow_share *share,
					  __u32 ipv6, bool is_young)
{
	if (is_young) {
		count_created(account, share, ipv6, -1);
	} else {
		__sync_fetch_and_add(&account->removed[ipv6], 1);
		__sync_fetch_and_add(&share->removed, 1);
	}
}

/* Return the highest age_of() among a set's half-open flows with the quota of `fresh`, or 0. */
__noinline __u64 oldest_half_open(__u32 family, __u32 line, const struct ct_entry *fresh)
{
	__u64 oldest = 0;

#pragma nounroll
	for (__u32 i = 0; i < TABLE_CELLS; i++) {
		__u64 age = age_of(family, line, i);
		const struct ct_entry *entry;

		if (age < AGE_HALF_OPEN || age < oldest)
			continue;
		entry = entry_at(family, age % TABLE_MAX_SLOTS);
		if (entry && fresh && entry->endpoint == fresh->endpoint &&
		    entry->is_outgoing == fresh->is_outgoing)
			oldest = age;
	}
	return oldest;
}

/* Evict a half-open flow with the quota of `fresh`; returns false if a random sample has none. */
__noinline bool evict_half_open(__u32 family, const struct ct_entry *fresh)
{
	struct flow_account *account = flow_account();
	__u32 found = 0, born;
	const struct ct_entry *entry;
	struct flow_share *share;
	__u64 oldest = 0;

#pragma nounroll
	for (__u32 i = 0; i < MAX_HALF_OPEN_SETS && (i < MIN_HALF_OPEN_SETS || !oldest); i++) {
		__u32 line = 1 + bpf_get_prandom_u32() % header_of(family)->sets;
		__u64 age = oldest_half_open(family, line, fresh);

		if (age > oldest) {
			oldest = age;
			found = line;
		}
	}
	if (!oldest || !swap_cell(line_at(family, found), 0, oldest, 0))
		return false;
	entry = entry_at(family, oldest % TABLE_MAX_SLOTS);
	share = entry ? flow_share_of(entry, family == 6) : NULL;
	if (entry && share && account) {
		born = entry->born;
		count_deleted(account, share, family == 6, born == account->sweep);
	}
	release_slot(family, oldest % TABLE_MAX_SLOTS);
	return true;
}

/* Make room within a full quota for a new TCP connection, which has two entries if it calls a
 * service. Returns false if that fails. */
static __always_inline bool replaces_half_open(const struct packet *packet,
					       const struct ct_entry *fresh)
{
	return is_syn(packet) && evict_half_open(packet->family, fresh) &&
	       (!fresh->role || evict_half_open(packet->family, fresh));
}

/* Insert a new entry and count it against the quota of its owner; returns 0 or a verdict. If
 * another CPU has inserted the same key meanwhile, that entry stays. No flow of another quota
 * is evicted while quotas apply.
 *
 * `checks_quota` is false for a service entry, which the quota admits with its backend entry. */
static __always_inline int insert_flow(const struct packet *packet, const struct ct_key *key,
				       struct ct_entry *entry, bool checks_quota)
{
	__u32 ipv6 = packet->family == 6;
	struct flow_account *account = flow_account();
	struct flow_share *share = flow_share_of(entry, ipv6);
	int error;

	if (!account || !share)
		return -DROP_CT_CREATE;
	if (checks_quota && !has_flow_quota(account, share, ipv6) &&
	    !replaces_half_open(packet, entry))
		return -DROP_CT_QUOTA;
	entry->born = account->sweep;
	error =
	    store_entry(packet->family, key, entry, is_limited(account, ipv6) ? 0 : STORE_EVICTS);
	if (error)
		return error == -EEXIST ? 0 : -DROP_CT_CREATE;
	count_created(account, share, ipv6, 1);
	return 0;
}

/* Let an entry that replaces `known` count against the same quota. */
static __always_inline void copy_quota_owner(struct ct_entry *entry, const struct ct_entry *known)
{
	entry->endpoint = known->endpoint;
	entry->is_outgoing = known->is_outgoing;
	entry->born = known->born;
}

/* Delete an entry and release its quota. */
__noinline int delete_flow(const struct packet *packet, const struct ct_key *key,
			   const struct ct_entry *entry)
{
	struct flow_account *account = flow_account();
	struct flow_share *share;
	__u32 ipv6, born;

	if (!packet || !entry || !account)
		return 0;
	ipv6 = packet->family == 6;
	born = entry->born;
	share = flow_share_of(entry, ipv6);
	if (share && !remove_entry(packet->family, key))
		count_deleted(account, share, ipv6, born == account->sweep);
	return 0;
}

/* Return true if a connection's entry should be deleted with its last packet, because its quota
 * owner uses at least half of its quota. An endpoint with many short connections then does not have
 * to wait for the agent's sweep. The cost is that late packets of such a connection match no
 * entry. */
static __always_inline bool deletes_closed_early(__u32 family, const struct ct_entry *entry)
{
	const struct flow_account *account = flow_account();
	const struct flow_share *share = flow_share_of(entry, family == 6);

	return account && share && uses_quota(account, share, family == 6, QUOTA_HALF);
}
