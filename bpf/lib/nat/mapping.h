/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* NAT mappings of masqueraded flows: keys, lookup and removal.
 *
 * A mapping is two entries of cilia_nat. The forward entry has the key of the pod's packets. The
 * reply entry has the key of the packets that come back to the node. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "maps/nat.h"

#define NAT_CHECK_SECONDS 1

/* A mapping under construction. */
struct nat_request {
	struct nat_key forward;
	struct nat_key reply;   /* with the port that is being tried */
	struct nat_entry entry; /* value of the reply entry */
	__u32 start;            /* random offset at which the port search begins */
	__s32 best_score;       /* of the best port to take over so far; -1: none */
	__u32 clock;            /* see read_tcp_clock() */
	__u32 server;           /* see struct port_clock */
	__be16 best_port;
	__u16 first_port;
	__u16 ports;
	__u8 is_full;    /* cilia_nat has no free entry */
	__u8 clock_rule; /* enum clock_rule */
};

static __always_inline struct nat_ports nat_ports(void)
{
	union {
		__u64 word;
		struct nat_ports ports;
	} read = {};
	__u32 zero = 0;
	const void *found = bpf_map_lookup_elem(&cilia_nat_ports, &zero);

	if (found)
		read.word = *(const volatile __u64 *)found;
	return read.ports;
}

/* Build the forward key of a packet that leaves the node. For an ICMP request, the identifier takes
 * the place of the local port. */
static __always_inline void nat_key_of(const struct packet *packet, struct nat_key *key)
{
	key->remote = packet->destination;
	key->local = packet->source;
	key->remote_port = packet->destination_port;
	key->local_port = packet->source_port;
	key->protocol = packet->protocol;
	key->is_reply = 0;
	key->pad[0] = key->pad[1] = 0;
}

/* Build the reply key of a packet that arrives at the node. */
static __always_inline void reply_key_of(const struct packet *packet, struct nat_key *key)
{
	key->remote = packet->source;
	key->local = packet->destination;
	key->remote_port = packet->source_port;
	key->local_port = packet->destination_port;
	key->protocol = packet->protocol;
	key->is_reply = 1;
	key->pad[0] = key->pad[1] = 0;
}

/* Build the key of an arriving packet for cilia_external_keys, where `is_reply` is always 0. */
static __always_inline void arriving_key_of(const struct packet *packet, struct nat_key *key)
{
	reply_key_of(packet, key);
	key->is_reply = 0;
}

/* Return the tag of a key: a hash that is never 0, and is stored in the key's entry. The kernel
 * reuses the memory of a deleted entry without an RCU grace period, so an entry that a lookup
 * returned may become another key's entry while it is read. */
static __always_inline __u32 nat_tag(const struct nat_key *key)
{
	__u32 tag = key->is_reply << 8 | key->protocol;

	tag = (tag ^ ((__u32)key->remote_port << 16 | key->local_port)) * 0x9e3779b1;
	tag = (tag ^ word_of(&key->remote, 3)) * 0x85ebca6b;
	tag = (tag ^ word_of(&key->local, 3)) * 0xc2b2ae35;
	return (tag ^ word_of(&key->remote, 1) ^ word_of(&key->remote, 2)) | 1;
}

/* Return true if an entry still belongs to `key`, or has no tag. Call this after reading the other
 * fields of the entry, because it validates them. */
static __always_inline bool is_entry_of(const struct nat_entry *entry, const struct nat_key *key)
{
	__u32 tag = *(const volatile __u32 *)&entry->tag;

	return !tag || tag == nat_tag(key);
}

/* Look up an entry. Before Linux 6.2, an argument of a global function cannot be a map key, so this
 * function and the next two copy their arguments to the stack. */
static __always_inline struct nat_entry *lookup_nat(const struct nat_key *key)
{
	struct nat_key copy = *key;

	return bpf_map_lookup_elem(&cilia_nat, &copy);
}

static __always_inline void delete_nat(const struct nat_key *key)
{
	struct nat_key copy = *key;

	bpf_map_delete_elem(&cilia_nat, &copy);
}

/* Store an entry with the tag of its key; returns 0 or a negative errno. */
__noinline int store_nat(const struct nat_key *key, const struct nat_entry *entry, __u32 flags)
{
	struct nat_entry value;
	struct nat_key copy;

	if (!key || !entry)
		return -1;
	copy = *key;
	value = *entry;
	value.tag = nat_tag(&copy);
	return bpf_map_update_elem(&cilia_nat, &copy, &value, flags);
}

/* Turn the key of one entry of a mapping into the key of the other entry. */
static __always_inline void flip_nat_key(struct nat_key *key, const struct nat_entry *entry)
{
	key->local = entry->address;
	key->local_port = entry->port;
	key->is_reply = !key->is_reply;
}

/* Remove the mapping that has this reply key. Its two entries are deleted one after the other, so a
 * packet in between may still be translated in one direction. */
__noinline int remove_mapping(const struct nat_key *reply)
{
	const struct nat_entry *entry;
	struct nat_turn turn = {};
	struct nat_key forward;

	if (!reply)
		return 0;
	entry = lookup_nat(reply);
	if (!entry)
		return 0;
	turn.number = entry->number;
	turn.endpoint = entry->endpoint;
	forward = *reply;
	flip_nat_key(&forward, entry);
	delete_nat(reply);
	if (turn.endpoint)
		bpf_map_delete_elem(&cilia_nat_turns, &turn);
	return bpf_map_delete_elem(&cilia_nat, &forward);
}

/* Return true if an entry has not been checked for NAT_CHECK_SECONDS. */
static __always_inline bool is_check_due(const struct nat_entry *entry)
{
	return coarse_now() - entry->checked >= ticks_per_second * NAT_CHECK_SECONDS;
}

/* Make the check of a forward entry due. Its packets then pass through stage_nodeport_reply()
 * first, until stage_masquerade() checks the entry again. If another CPU checks the entry at the
 * same time, the mapping keeps its priority for up to NAT_CHECK_SECONDS. */
__noinline int suspend_mapping(const struct nat_key *forward)
{
	struct nat_entry *entry = forward ? lookup_nat(forward) : NULL;

	if (entry)
		entry->checked = coarse_now() - ticks_per_second * NAT_CHECK_SECONDS;
	return 0;
}
