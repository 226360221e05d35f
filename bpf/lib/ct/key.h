/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Conntrack keys. Both directions of a flow share one key, in which the lower {address, port} comes
 * first. A "side" is 0 or 1: the position of one end of the flow in its key. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/parse/icmp.h"
#include "lib/table/search.h"
#include "maps/address.h"

/* The conntrack key of the current packet, as the stages pass it on. */
struct ct_lookup {
	struct ct_key key;
	__u32 from;           /* side that sent the packet */
	__u32 change_counter; /* cilia_change, read before any map that it covers */
};

/* Keys are written in 64-bit words, as they are read, because the CPU stalls on a load that spans
 * several recent stores. The layout of these words assumes a little-endian CPU. */
_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "words of keys");

static __always_inline __u64 ports_word(__be16 low, __be16 high, __u8 protocol)
{
	return (__u64)protocol << 32 | (__u32)high << 16 | low;
}

static __always_inline __u8 protocol_of(__u32 family, const struct ct_key *key)
{
	return key->word[key_words(family) - 1] >> 32;
}

static __always_inline __be16 port_of(__u32 family, const struct ct_key *key, __u32 side)
{
	return key->word[key_words(family) - 1] >> 16 * (side & 1);
}

/* Build the key of an IPv4 flow; returns the source's side. */
static __always_inline __u32 ct4_key_between(struct ct_key *key, __be32 source, __be32 destination,
					     __be16 source_port, __be16 destination_port,
					     __u8 protocol)
{
	if (unlikely(source == destination) ? bpf_ntohs(source_port) <= bpf_ntohs(destination_port)
					    : bpf_ntohl(source) < bpf_ntohl(destination)) {
		key->word[0] = (__u64)destination << 32 | source;
		key->word[1] = ports_word(source_port, destination_port, protocol);
		barrier(); /* keeps one branch instead of one for each field */
		return 0;
	}
	key->word[0] = (__u64)source << 32 | destination;
	key->word[1] = ports_word(destination_port, source_port, protocol);
	return 1;
}

/* Replaces an ICMP identifier in the key if it equals the request type. Otherwise both ports would
 * be equal, and the key would not show which end sent the request. Replies to one end would then
 * match requests that the other end sends. */
#define OTHER_IDENTIFIER bpf_htons(0xffff)

static __always_inline bool has_equal_ends(const struct packet *packet)
{
	return is_icmp(packet) && packet->source_port == packet->destination_port;
}

static __always_inline __be16 source_port_of(const struct packet *packet)
{
	return has_equal_ends(packet) && is_icmp_request(packet) ? OTHER_IDENTIFIER
								 : packet->source_port;
}

static __always_inline __be16 destination_port_of(const struct packet *packet)
{
	return has_equal_ends(packet) && !is_icmp_request(packet) ? OTHER_IDENTIFIER
								  : packet->destination_port;
}

static __always_inline __u32 ct4_key_of(const struct packet *packet, struct ct_key *key)
{
	return ct4_key_between(key, ipv4_of(&packet->source), ipv4_of(&packet->destination),
			       source_port_of(packet), destination_port_of(packet),
			       packet->protocol);
}

/* Return the first (0) or second (1) 64 bits of an address, in host byte order. */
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

static __always_inline __u32 ct6_key_between(struct ct_key *key, const struct address *source,
					     const struct address *destination, __be16 source_port,
					     __be16 destination_port, __u8 protocol)
{
	if (is_source_lower(source, destination, source_port, destination_port)) {
		copy_address((struct address *)&key->word[0], source);
		copy_address((struct address *)&key->word[2], destination);
		key->word[4] = ports_word(source_port, destination_port, protocol);
		return 0;
	}
	copy_address((struct address *)&key->word[0], destination);
	copy_address((struct address *)&key->word[2], source);
	key->word[4] = ports_word(destination_port, source_port, protocol);
	return 1;
}

static __always_inline __u32 ct6_key_of(const struct packet *packet, struct ct_key *key)
{
	return ct6_key_between(key, &packet->source, &packet->destination, source_port_of(packet),
			       destination_port_of(packet), packet->protocol);
}

/* Build the key of a packet's flow; returns the side that sent the packet. */
static __always_inline __u32 ct_key_of(const struct packet *packet, struct ct_key *key)
{
	return packet->family == 6 ? ct6_key_of(packet, key) : ct4_key_of(packet, key);
}

/* Build the key of the flow between two addresses of either family; returns the source's side. */
static __always_inline __u32 ct_key_between(struct ct_key *key, const struct address *source,
					    const struct address *destination, __be16 source_port,
					    __be16 destination_port, __u8 protocol)
{
	if (is_ipv4(source))
		return ct4_key_between(key, ipv4_of(source), ipv4_of(destination), source_port,
				       destination_port, protocol);
	return ct6_key_between(key, source, destination, source_port, destination_port, protocol);
}

/* Odd multipliers that mix bits, taken from the golden ratio and from XXH64. */
#define TAG_PRIME_1 0x9e3779b97f4a7c15ULL
#define TAG_PRIME_2 0xc2b2ae3d27d4eb4fULL
#define TAG_PRIME_3 0x165667b19e3779f9ULL

/* Return the tag of a key: a hash that shows whether an entry still belongs to that key. A program
 * can be interrupted between the lookup of an entry and its use. Meanwhile the entry may be
 * deleted, and its slot reused for another key. */
static __always_inline __u32 tag_of(__u32 family, const struct ct_key *key)
{
	const __u64 *word = key->word;

	if (family == 6)
		return (word[0] ^ word[2] ^ word[1] * TAG_PRIME_1 ^ word[3] * TAG_PRIME_2 ^
			word[4] * TAG_PRIME_3) >>
		       32;
	return (word[0] * TAG_PRIME_1 ^ word[1] * TAG_PRIME_2) >> 32;
}
