/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Lookups of the host firewall: the enforced version, a peer's identity, and guarded flows. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/lookup/cluster.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/policy.h"
#include "maps/host_firewall.h"
#include "maps/nat.h"
#include "maps/policy.h"

/* Policy slots of the host's versions; 0: no policy. */
struct host_slots {
	__u64 trial_ns; /* time that the trial has left; 0: there is none */
	__u32 enforced;
	__u32 confirmed;
};

static __always_inline __u32 slot_of_subject(__u32 index, __u32 subject)
{
	const struct policy_slot *slot = bpf_map_lookup_elem(&cilia_policy_slots, &index);

	return slot && slot->identity == subject ? index : 0;
}

/* Return the host's enforced slot, and fill in `slots` unless it is NULL. */
__noinline __u32 read_host_slots(struct host_slots *slots)
{
	__u32 zero = 0;
	const struct host_state *state = bpf_map_lookup_elem(&cilia_host_state, &zero);
	struct host_slots found = {};

	if (state) {
		__u64 now_ns = state->deadline_ns ? bpf_ktime_get_ns() : 0;

		found.confirmed = slot_of_subject(state->confirmed_slot, state->confirmed_subject);
		found.enforced = found.confirmed;
		if (now_ns < state->deadline_ns) {
			found.trial_ns = state->deadline_ns - now_ns;
			found.enforced = slot_of_subject(state->trial_slot, state->trial_subject);
		}
	}
	if (slots)
		*slots = found;
	return found.enforced;
}

/* Locate the client of a DNS lookup: a local pod, or the host. Returns false if it is neither. */
static __always_inline bool locate_dns_client(const struct address *address,
					      struct location *client)
{
	if (locate_local(address, client))
		return true;
	if (!has_host_firewall || !is_own_address(address))
		return false;
	client->ifindex = HOST_DNS_IFINDEX;
	client->policy_slot = read_host_slots(NULL);
	return true;
}

/* Locate a peer of the host. Unlike a pod, the host may use link-local, multicast, broadcast and
 * blocked addresses, which get the identity of their prefix. */
__noinline int locate_host_peer(const struct address *address, struct location *peer)
{
	const struct ipcache_entry *entry;
	struct ipcache_key key;

	if (!address || !peer)
		return 0;
	*peer = (struct location){};
	locate(address, peer);
	if (peer->identity)
		return 0;
	key = (struct ipcache_key){128, *address};
	entry = bpf_map_lookup_elem(&cilia_ipcache, &key);
	if (entry && entry->flags & IPCACHE_BARRED) {
		__u32 number = entry->flags >> 8 << 16 | entry->owner;

		peer->identity = IDENTITY_SCOPE_PREFIX << IDENTITY_SCOPE_SHIFT | number;
		if (entry->flags & IPCACHE_HIDES_PREFIX)
			return 0;
		key.prefixlen = 127;
		entry = bpf_map_lookup_elem(&cilia_ipcache, &key);
	}
	peer->identity =
	    entry && is_external_identity(entry->identity) ? entry->identity : IDENTITY_WORLD;
	return 0;
}

/* If a query is for the host's snapshot, replace the peer's identity by its number in the snapshot.
 * The ipcache is empty after a boot, and its identities may have changed since the snapshot. */
__noinline int renumber_for_snapshot(struct policy_query *query, const struct address *address)
{
	struct host_guard_key key;
	const __u32 *number;
	__u32 identity;

	if (!has_host_firewall || !query || !address ||
	    !slot_of_subject(query->slot, HOST_SNAPSHOT_SUBJECT))
		return 0;
	identity = query->identity;
	if (is_pod(identity)) {
		query->identity = unknown_pod_of(identity) == IDENTITY_POD
				      ? IDENTITY_POD
				      : HOST_SNAPSHOT_REMOTE_POD;
		return 0;
	}
	if (identity < IDENTITY_ALLOCATED && identity != IDENTITY_REMOTE_NODE &&
	    identity != IDENTITY_WORLD && identity != IDENTITY_WORLD_IPV4 &&
	    identity != IDENTITY_WORLD_IPV6)
		return 0;
	key = (struct host_guard_key){
	    .prefixlen = HOST_GUARD_BITS + 128, .peer = GUARD_PEER_SNAPSHOT, .address = *address};
	number = bpf_map_lookup_elem(&cilia_host_guards, &key);
	query->identity = number ? *number : IDENTITY_WORLD;
	if (is_labelled_host(identity))
		query->identity = IDENTITY_HOST;
	else if (is_remote_node(identity) && !is_remote_node(query->identity))
		query->identity = IDENTITY_REMOTE_NODE; /* it has joined since */
	return 0;
}

static __always_inline bool has_guard(const struct host_guard_key *key, __be16 source_port)
{
	const __u32 *required = bpf_map_lookup_elem(&cilia_host_guards, key);

	return required && (!*required || *required == bpf_ntohs(source_port));
}

/* Return true if a guard for one enum guard_peer covers a flow. */
__noinline bool is_guarded_for(const struct nat_key *flow, __u32 direction, __u32 peer)
{
	struct host_guard_key key;
	__be16 source_port;

	if (!flow)
		return false;
	source_port = direction == POLICY_EGRESS ? flow->local_port : flow->remote_port;
	key = (struct host_guard_key){
	    .prefixlen = HOST_GUARD_BITS + 128,
	    .direction = direction,
	    .protocol = flow->protocol,
	    .port = direction == POLICY_EGRESS ? flow->remote_port : flow->local_port,
	    .peer = peer,
	    .address = flow->remote,
	};
	if (has_guard(&key, source_port))
		return true;
	key.port = 0;
	if (has_guard(&key, source_port))
		return true;
	key.protocol = 0;
	return has_guard(&key, source_port);
}

/* Return true if no policy may deny a flow with this peer. */
__noinline bool is_guarded(const struct nat_key *flow, __u32 direction, const struct location *peer)
{
	if (!peer)
		return false;
	if (is_guarded_for(flow, direction, GUARD_PEER_PREFIX))
		return true;
	if (is_remote_node(peer->identity))
		return is_guarded_for(flow, direction, GUARD_PEER_NODES);
	if (peer->ifindex && is_guarded_for(flow, direction, GUARD_PEER_LOCAL_PODS))
		return true;
	return (peer->ifindex || peer->identity == IDENTITY_HEALTH ||
		(is_pod(peer->identity) && unknown_pod_of(peer->identity) == IDENTITY_POD)) &&
	       is_guarded_for(flow, direction, GUARD_PEER_PODS);
}
