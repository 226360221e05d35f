/* SPDX-License-Identifier: Apache-2.0 */
/* Filters the entries that are clearly still in use out of a batch of conntrack or NAT entries.
 *
 * No map entry is deleted here. The agent's garbage collectors check the remaining entries.
 */
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <linux/in.h>

#include "maps/conntrack.h"
#include "maps/identity.h"
#include "maps/nat.h"
#include "maps/quota.h"

/* native.h cannot be included: <bpf/bpf.h> conflicts with the helpers that the maps declare. */
struct bpf_object;
#include "cilia.cdef"

#define IDENTITY_INIT 5 /* reserved:init, which the programs do not distinguish */

static const struct address MAPPED = {{[10] = 0xff, [11] = 0xff}};

/* Return a key of either family in the layout of IPv6. */
static struct ct6_key widen(const void *key, uint32_t size)
{
	const struct ct4_key *narrow = key;
	struct ct6_key wide = {
	    {MAPPED, MAPPED}, {narrow->port[0], narrow->port[1]}, narrow->protocol};

	if (size == sizeof(wide))
		return *(const struct ct6_key *)key;
	for (int side = 0; side < 2; side++)
		memcpy(wide.address[side].byte + 12, &narrow->address[side], 4);
	return wide;
}

/* Look up a flow whose ends are given in any order. */
static bool find_flow(const struct cilia_table *table, struct ct6_key key, struct ct_entry *entry)
{
	const int low = (memcmp(&key.address[0], &key.address[1], sizeof(struct address))
			     ?: memcmp(&key.port[0], &key.port[1], sizeof(__be16))) > 0;
	struct ct6_key wide = {
	    {key.address[low], key.address[!low]}, {key.port[low], key.port[!low]}, key.protocol};
	struct ct4_key narrow = {{0, 0}, {wide.port[0], wide.port[1]}, key.protocol};

	for (int side = 0; side < 2; side++)
		memcpy(&narrow.address[side], wide.address[side].byte + 12, 4);
	return !cilia_table_lookup(table, table->key_size == sizeof(wide) ? (void *)&wide : &narrow,
				   entry);
}

static bool is_same(const struct address *one, const void *other)
{
	return !memcmp(one, other, sizeof(*one));
}

static bool is_live(const struct cilia_triage *triage, const struct ct6_key *key,
		    const struct ct_entry *entry)
{
	uint32_t lifetime = triage->other_ticks;

	for (uint32_t i = 0; i < triage->gone_count; i++)
		for (int side = 0; side < 2; side++)
			if (is_same(&key->address[side], triage->gone + i * sizeof(struct address)))
				return false;
	if (key->protocol == IPPROTO_TCP) {
		if (entry->state & CT_RESET || (entry->state & CT_ENDED) == CT_ENDED)
			lifetime = triage->closed_ticks;
		else if (entry->side[0].tcp_flags & entry->side[1].tcp_flags & TCP_ACK)
			lifetime = triage->established_ticks;
	}
	return triage->now - entry->last_seen <= lifetime;
}

/* A service entry lives as long as its backend entry (bpf/lib/lb/pair.h). */
static bool has_live_backend(const struct cilia_table *table, const struct cilia_triage *triage,
			     const struct ct6_key *key, const struct ct_entry *entry)
{
	const int client = entry->initiator & 1;
	const struct ct_twin own = {key->address[!client], key->port[!client], key->port[client]};
	const struct ct6_key other = {{key->address[client], entry->twin.address},
				      {entry->twin.client_port, entry->twin.port},
				      key->protocol & ~CT_DISPLACED};
	struct ct_entry backend;

	return find_flow(table, other, &backend) && !memcmp(&backend.twin, &own, sizeof(own)) &&
	       is_live(triage, &other, &backend);
}

static bool flow_stays(const struct cilia_table *table, const struct cilia_triage *triage,
		       const struct ct6_key *key, const struct ct_entry *entry)
{
	if (entry->role & (CT_HAIRPIN | CT_LOADED) || entry->identity[0] == IDENTITY_HEALTH ||
	    entry->identity[1] == IDENTITY_HEALTH)
		return false;
	return entry->role & CT_SERVICE ? has_live_backend(table, triage, key, entry)
					: is_live(triage, key, entry);
}

static void note_peers(struct cilia_triage *triage, const struct ct6_key *key,
		       const struct ct_entry *entry)
{
	for (int side = 0; side < 2; side++) {
		const uint32_t identity = entry->identity[side];

		if (!entry->policy_slot[side] &&
		    (identity == IDENTITY_INIT ||
		     (identity >= IDENTITY_POD && identity < triage->first_prefix_identity)))
			((struct address *)triage->peers)[triage->peer_count++] =
			    key->address[side];
	}
}

uint32_t cilia_triage_flows(const struct cilia_table *table, struct cilia_triage *triage,
			    char *keys, void *values, uint32_t count)
{
	const uint32_t size = table->key_size, is_ipv6 = size == sizeof(struct ct6_key);
	struct ct_entry *entries = values;
	uint32_t left = 0;

	triage->share_count = triage->peer_count = 0;
	for (uint32_t i = 0; i < count; i++) {
		const struct ct6_key key = widen(keys + i * size, size);
		const struct ct_entry *entry = &entries[i];

		if (!flow_stays(table, triage, &key, entry)) {
			memmove(keys + left * size, keys + i * size, size);
			entries[left++] = *entry;
			continue;
		}
		if (entry->born != triage->sweep)
			triage->shares[triage->share_count++] =
			    entry->endpoint % FLOW_SHARE_ENDPOINTS * 4 + entry->is_outgoing * 2 +
			    is_ipv6;
		if (!(entry->role & CT_SERVICE))
			note_peers(triage, &key, entry);
	}
	return left;
}

uint32_t cilia_world_flows(uint32_t key_size, const char *keys, const void *values, uint32_t count,
			   void *pairs)
{
	const struct ct_entry *entry = values;
	struct address *ends = pairs;
	uint32_t found = 0;

	for (uint32_t i = 0; i < count; i++, entry++) {
		const int pod = !entry->policy_slot[0];
		struct ct6_key key;

		if (!entry->policy_slot[pod] || is_pod(entry->identity[!pod]) || entry->role ||
		    entry->state & CT_DENIED ||
		    (entry->initiator != pod && !(entry->state & CT_MIDWAY)))
			continue;
		key = widen(keys + i * key_size, key_size);
		ends[2 * found] = key.address[pod];
		ends[2 * found++ + 1] = key.address[!pod];
	}
	return found;
}

static bool mapping_stays(int map, const struct cilia_table *flows, const struct nat_key *key,
			  const struct nat_entry *entry)
{
	const struct ct6_key flow = {
	    {key->local, key->remote}, {key->local_port, key->remote_port}, key->protocol};
	const struct nat_key other = {key->remote, entry->address, key->remote_port,
				      entry->port, key->protocol,  !key->is_reply};
	struct nat_entry reverse;
	struct ct_entry found;

	if (entry->is_node || (key->protocol != IPPROTO_TCP && key->protocol != IPPROTO_UDP))
		return false;
	return !cilia_lookup(map, &other, &reverse) && is_same(&reverse.address, &key->local) &&
	       reverse.port == key->local_port && (key->is_reply || find_flow(flows, flow, &found));
}

uint32_t cilia_triage_mappings(int map, const struct cilia_table *ct4,
			       const struct cilia_table *ct6, void *packed_keys, void *values,
			       uint32_t count, uint32_t *charged)
{
	struct nat_key *keys = packed_keys;
	struct nat_entry *entries = values;
	uint32_t left = 0;

	for (uint32_t i = 0; i < count; i++) {
		if (mapping_stays(map, memcmp(&keys[i].local, &MAPPED, 12) ? ct6 : ct4, &keys[i],
				  &entries[i])) {
			*charged += entries[i].endpoint && !keys[i].is_reply;
		} else {
			keys[left] = keys[i];
			entries[left++] = entries[i];
		}
	}
	return left;
}
