/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Layout of a conntrack table: a hash table built from two BPF arrays. The programs (lib/table) and
 * the agent (cilia/kernel/datapath/native/table.c) search and change it concurrently, without
 * locks.
 *
 * The array NAME holds the slots. A slot is a key and its entry. The array NAME_index consists of
 * cache lines:
 *
 *   header | sets of 16 cells | bitmap of allocated slots | a struct table_hand per CPU
 *
 * A keyed hash of the flow's key selects a set (a hash bucket), a preferred cell in that set (the
 * "home"), and a one-byte fingerprint (the "mark"; unrelated to skb->mark). A cell is either 0, or
 * a mark and a slot number. The cells alone define the contents of the table. A slot is written
 * completely before a cell points to it. The writer that clears or replaces that cell, by
 * compare-and-swap, frees the slot.
 *
 * There is one set for every four slots, so only one set in 200,000 is full in a full table. */
#pragma once

#include <linux/types.h>

enum table_limit {
	TABLE_CELLS = 16,
	TABLE_SLOTS_PER_SET = 4,
	TABLE_MAX_SLOTS = 1 << 24,
	TABLE_ROW_BITS = 0x7fe, /* see table_hash_v2() */
	TABLE_HELD_BACK = 64,   /* slots that a CPU reserves at most at a time: one bitmap word */
};

struct table_line {
	__u32 cell[TABLE_CELLS];
};

/* First cache line of an index. The loader writes it once. */
struct table_header {
	__u32 secret[10]; /* hash secret: one word for each 32 bits of the longest key */
	__u32 sets;       /* number of sets; the first is at line 1 */
	__u32 words;      /* 64-bit words in the bitmap; bits beyond the last slot are set */
	__u32 stride;     /* step of the search for free slots, in words; coprime to `words` */
	__u32 first_bits; /* line at which the bitmap starts */
	__u32 first_hand; /* line of the first CPU's struct table_hand */
	__u32 step;       /* 0, except in a table that uses table_hash_v2() */
};

/* Free slots that one CPU has reserved (its "hand"). The CPU fills them in ascending order, so the
 * hardware prefetcher hides the cache misses that scattered slots would cause. */
struct table_hand {
	__u64 spare; /* bits of bitmap word `word` whose slots are reserved and still unused */
	__u32 word;
	__s32 uncounted; /* flows that the CPU has not yet added to cilia_flow_account */
};

_Static_assert(sizeof(struct table_line) == 64, "table_line");
_Static_assert(sizeof(struct table_header) == 64, "table_header");

/* The hash of a table that format version 2 created. Such a table is used as it is until it is
 * resized or the node reboots, so that an upgrade shares it with the running programs and loses no
 * packet.
 *
 * Keys that differ only in TABLE_ROW_BITS of their higher port get consecutive sets. These runs
 * overlap at random, which fills the sets unevenly. */
static inline __attribute__((always_inline)) __u64
table_hash_v2(const volatile struct table_header *header, const __u64 *key, int words)
{
	__u32 ports = __builtin_bswap32(key[words - 1]), swapped = ports << 16 | ports >> 16, row;
	__u64 sum = 0;

	if (swapped < ports)
		ports = swapped; /* the higher port is the lower half */
	row = ports & TABLE_ROW_BITS;
	for (int i = 0; i < words; i++)
		sum +=
		    (__u64)((i < words - 1 ? (__u32)key[i] : ports ^ row) + header->secret[2 * i]) *
		    ((__u32)(key[i] >> 32) + header->secret[2 * i + 1]);
	return (sum ^ sum >> 32) * 0x9e3779b97f4a7c15ULL + ((__u64)(row * header->step) << 32);
}

/* Hash a key of `words` 64-bit words. The sum is NH (RFC 4418, 5.2.2), so two keys collide for one
 * secret in 2^32. NH is linear in each half word. The two multiplications that follow spread keys
 * with a constant stride as evenly as random keys.
 *
 * The programs have the header as a constant, so the verifier removes the hash that is not used. */
static inline __attribute__((always_inline)) __u64
table_hash(const volatile struct table_header *header, const __u64 *key, int words)
{
	__u64 sum = 0;

	if (__builtin_expect(header->step, 0))
		return table_hash_v2(header, key, words);
	for (int i = 0; i < words; i++)
		sum += (__u64)((__u32)key[i] + header->secret[2 * i]) *
		       ((__u32)(key[i] >> 32) + header->secret[2 * i + 1]);
	sum *= 0x9e3779b97f4a7c15ULL;
	return (sum ^ sum >> 32) * 0xc2b2ae3d27d4eb4fULL;
}

/* Return the index line that holds the set of a hash. */
static inline __u32 table_set(const volatile struct table_header *header, __u64 hash)
{
	return 1 + ((hash >> 32) * header->sets >> 32);
}

/* Return the preferred cell of a hash within its set. If it is in use, the following cells are
 * tried. */
static inline __u32 table_home(__u64 hash)
{
	return hash >> 20 & (TABLE_CELLS - 1);
}

/* Return the mark of a hash, in the highest byte as a cell stores it. It is never 0. */
static inline __u32 table_mark(__u64 hash)
{
	return ((__u32)hash | TABLE_MAX_SLOTS) & -TABLE_MAX_SLOTS;
}

/* Return the slot number in a cell, or at least TABLE_MAX_SLOTS if the cell has another mark. */
static inline __u32 table_slot(__u32 cell, __u32 mark)
{
	return cell ^ mark;
}
