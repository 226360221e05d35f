/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Connection tracking: keys of flows, whether what was decided still holds, and accounting.
 *
 * Side: 0 or 1, one of a flow's two ends; which is which tells its key (maps/conntrack.h).
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/address.h"
#include "lib/clock.h"
#include "lib/config.h"
#include "lib/icmp.h"
#include "lib/likely.h"
#include "lib/packet.h"
#include "lib/policy.h"
#include "lib/table/store.h"
#include "maps/conntrack.h"

/* Side of a flow. Written as a choice of two, since the verifier knows no bounds of an index that
 * the compiler has computed. */
static __always_inline struct ct_side *side_of(struct ct_entry *entry, __u32 side)
{
	return side ? &entry->side[1] : &entry->side[0];
}

static __always_inline __u32 identity_of(const struct ct_entry *entry, __u32 side)
{
	return side ? entry->identity[1] : entry->identity[0];
}

/* Keys are written by whole words, as they are read: the processor waits for a word that it has to
 * put together of stores. */
_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "words of keys");

static __always_inline __u64 ports_word(__be16 low, __be16 high, __u8 protocol)
{
	return (__u64)protocol << 32 | (__u32)high << 16 | low;
}

static __always_inline __u8 protocol_of(__u32 family, const union ct_key *key)
{
	return family == 6 ? key->ipv6.protocol : key->ipv4.protocol;
}

static __always_inline __be16 port_of(__u32 family, const union ct_key *key, __u32 side)
{
	return key->word[key_words(family) - 1] >> 16 * (side & 1);
}

/* Make the key of the flow between two ends; returns the side that the source is. */
static __always_inline __u32 ct4_key_between(union ct_key *key, __be32 source, __be32 destination,
					     __be16 source_port, __be16 destination_port,
					     __u8 protocol)
{
	if (unlikely(source == destination) ? bpf_ntohs(source_port) <= bpf_ntohs(destination_port)
					    : bpf_ntohl(source) < bpf_ntohl(destination)) {
		key->word[0] = (__u64)destination << 32 | source;
		key->word[1] = ports_word(source_port, destination_port, protocol);
		barrier(); /* one branch, rather than a choice for each field */
		return 0;
	}
	key->word[0] = (__u64)source << 32 | destination;
	key->word[1] = ports_word(destination_port, source_port, protocol);
	return 1;
}

/* Identifier that stands in the key of a question of ICMP for the one that is the question's type,
 * so that the end that asked can be told from the other: else the answers to one end's questions
 * would be questions of the other. */
#define OTHER_IDENTIFIER bpf_htons(0xffff)

static __always_inline bool has_equal_ends(const struct packet *packet)
{
	return is_icmp(packet) && packet->source_port == packet->destination_port;
}

static __always_inline __be16 source_port_of(const struct packet *packet)
{
	return has_equal_ends(packet) && is_question(packet) ? OTHER_IDENTIFIER
							     : packet->source_port;
}

static __always_inline __be16 destination_port_of(const struct packet *packet)
{
	return has_equal_ends(packet) && !is_question(packet) ? OTHER_IDENTIFIER
							      : packet->destination_port;
}

static __always_inline __u32 ct4_key_of(const struct packet *packet, union ct_key *key)
{
	return ct4_key_between(key, ipv4_of(&packet->source), ipv4_of(&packet->destination),
			       source_port_of(packet), destination_port_of(packet),
			       packet->protocol);
}

/* `half` 0 or 1 of an address, as a number. */
static __always_inline __u64 half_of(const struct address *address, __u32 half)
{
	return bpf_be64_to_cpu(((const __be64 *)address->byte)[half]);
}

static __always_inline bool is_source_lower(const struct address *source,
					    const struct address *destination, __be16 source_port,
					    __be16 destination_port)
{
	__u64 one = half_of(source, 0), other = half_of(destination, 0);

	if (one != other)
		return one < other;
	one = half_of(source, 1);
	other = half_of(destination, 1);
	if (one != other)
		return one < other;
	return bpf_ntohs(source_port) <= bpf_ntohs(destination_port);
}

static __always_inline __u32 ct6_key_between(union ct_key *key, const struct address *source,
					     const struct address *destination, __be16 source_port,
					     __be16 destination_port, __u8 protocol)
{
	if (is_source_lower(source, destination, source_port, destination_port)) {
		copy_address(&key->ipv6.address[0], source);
		copy_address(&key->ipv6.address[1], destination);
		key->word[4] = ports_word(source_port, destination_port, protocol);
		return 0;
	}
	copy_address(&key->ipv6.address[0], destination);
	copy_address(&key->ipv6.address[1], source);
	key->word[4] = ports_word(destination_port, source_port, protocol);
	return 1;
}

static __always_inline __u32 ct6_key_of(const struct packet *packet, union ct_key *key)
{
	return ct6_key_between(key, &packet->source, &packet->destination, source_port_of(packet),
			       destination_port_of(packet), packet->protocol);
}

/* Make the key of a packet's flow; returns the side that sent it. */
static __always_inline __u32 ct_key_of(const struct packet *packet, union ct_key *key)
{
	return packet->family == 6 ? ct6_key_of(packet, key) : ct4_key_of(packet, key);
}

/* Odd numbers that spread bits; from the golden ratio and XXH64. */
#define TAG_PRIME_1 0x9e3779b97f4a7c15ULL
#define TAG_PRIME_2 0xc2b2ae3d27d4eb4fULL
#define TAG_PRIME_3 0x165667b19e3779f9ULL

/* Tag by which a flow's entry is known to be that of a key. The slot of one that was removed may
 * be another key's while a program that was interrupted between lookup and use still reads it. */
static __always_inline __u32 tag_of(__u32 family, const union ct_key *key)
{
	const __u64 *word = key->word;

	if (family == 6)
		return (word[0] ^ word[2] ^ word[1] * TAG_PRIME_1 ^ word[3] * TAG_PRIME_2 ^
			word[4] * TAG_PRIME_3) >>
		       32;
	return (word[0] * TAG_PRIME_1 ^ word[1] * TAG_PRIME_2) >> 32;
}

static __always_inline struct ct_entry *lookup_flow(const struct packet *packet,
						    const union ct_key *key)
{
	__u32 slot = find_slot(packet->family, key);

	return packet->family == 6 ? entry_at(6, slot) : entry_at(4, slot);
}

/* Put an entry in the place of a flow's; returns 0 or a negative errno. Both are there for a
 * moment, so in a full table another flow makes room. */
static __always_inline int replace_flow(const struct packet *packet, const union ct_key *key,
					const struct ct_entry *entry)
{
	return store_entry(packet->family, key, entry, STORE_REPLACES | STORE_EVICTS);
}

static __always_inline __u32 owner_changes(__u32 bucket)
{
	__u32 *changes = bpf_map_lookup_elem(&cilia_addresses, &bucket);

	return changes ? *(volatile __u32 *)changes : 0;
}

/* Make the generation of a flow: the sum of the revisions of its local sides' policies, which are
 * read into `low` and `high`, and of `changes`, how often the owners of its addresses changed. All
 * of them only grow. Returns 0, which no flow's generation is, if a slot has no policy in force;
 * slot 0: that side isn't local. */
static __always_inline __u32 generation_of(const __u16 *slot, __u32 changes,
					   struct policy_version *low, struct policy_version *high)
{
	__u32 epoch = policy_epoch(), sum = changes;

	if (slot[0]) {
		if (!version_at(slot[0], epoch, low))
			return 0;
		sum += low->revision;
	}
	if (slot[1]) {
		if (!version_at(slot[1], epoch, high))
			return 0;
		sum += high->revision;
	}
	return sum ? sum : 1;
}

static __always_inline __u32 change_word(void)
{
	__u32 zero = 0, *word = bpf_map_lookup_elem(&cilia_change, &zero);

	return word ? *(volatile __u32 *)word : CHANGE_UNDER_WAY;
}

/* Stamp of an entry that holds at a word of cilia_change; if a change was under way then, one that
 * never holds. */
static __always_inline __u32 stamp_of(__u32 word, __u32 tag)
{
	return (word & ~CHANGE_UNDER_WAY) ^ tag;
}

/* Tell whether nothing at all has changed since an entry, of the key with this tag, was stamped. */
static __always_inline bool is_stamped(__u32 stamp, __u32 word, __u32 tag)
{
	return stamp == (word ^ tag);
}

/* Tell whether nothing has changed since the flow was let pass, and the entry still is that of the
 * key with this tag; then it is stamped with `word`, read before. A local side whose policy is
 * withdrawn is a change. */
static __always_inline bool is_current(__u32 generation, struct ct_entry *entry, __u32 tag,
				       __u32 word)
{
	struct policy_version low, high;
	__u32 changes;

	changes = owner_changes(entry->bucket[0]) + owner_changes(entry->bucket[1]);
	if (generation != (generation_of(entry->policy_slot, changes, &low, &high) ^ tag))
		return false;
	entry->stamp = stamp_of(word, tag);
	return true;
}

static __always_inline bool is_closed(const struct ct_entry *entry)
{
	return entry->state & CT_RESET || (entry->state & CT_ENDED) == CT_ENDED;
}

static __always_inline bool opens(__u8 tcp_flags)
{
	return (tcp_flags & (TCP_SYN | TCP_ACK | TCP_FIN | TCP_RST)) == TCP_SYN;
}

static __always_inline bool is_syn(const struct packet *packet)
{
	return opens(packet->tcp_flags);
}

/* Tell whether a packet begins a new connection in place of the known one: where that has been
 * closed, or nobody knows who began it, or its responder begins one of its own; but nothing that a
 * responder sends frees a flow that is denied. */
static __always_inline bool is_reopening(const struct ct_entry *entry, const struct packet *packet,
					 __u32 from)
{
	if (!is_syn(packet))
		return false;
	return is_closed(entry) || entry->state & CT_MIDWAY ||
	       (entry->initiator != from && !(entry->state & CT_DENIED));
}

/* Flags of TCP that begin or end a connection. */
#define RARE_TCP_FLAGS (TCP_FIN | TCP_SYN | TCP_RST)

static __always_inline bool is_trace_due(const struct ct_side *side, __u32 now)
{
	__u32 ticks = trace_ticks;

	return ticks && now - side->traced >= ticks;
}

/* Add a packet to what a side has sent; returns the TCP flags that it shows for the first time.
 * Plain adds: two CPUs that carry the same direction of a flow may lose a count, and a TCP flag of
 * one packet. */
static __always_inline __u8 ct_add(struct ct_entry *entry, struct ct_side *side, __u8 tcp_flags,
				   __be32 acknowledged, __u32 bytes, __u32 now)
{
	__u32 known = side->tcp_flags, all = known | tcp_flags;

	barrier_var(all); /* else it is compared the longer way, by the bits that are new */
	side->packets++;
	side->bytes += bytes;
	if (unlikely(all != known))
		side->tcp_flags = all;
	if (tcp_flags & TCP_ACK)
		side->acknowledged = bpf_ntohl(acknowledged);
	if (unlikely(entry->last_seen != now))
		entry->last_seen = now;
	return all ^ known;
}

/* Account for a packet; tells whether it is time to trace the flow: its side shows one of
 * RARE_TCP_FLAGS for the first time, or was last reported `trace_ticks` ago. */
static __always_inline bool ct_account(struct ct_entry *entry, struct ct_side *side, __u8 tcp_flags,
				       __be32 acknowledged, __u32 bytes)
{
	__u32 now = coarse_now();
	__u8 fresh = ct_add(entry, side, tcp_flags, acknowledged, bytes, now);

	if (!trace_ticks || (!(fresh & RARE_TCP_FLAGS) && !is_trace_due(side, now)))
		return false;
	side->traced = now;
	return true;
}
