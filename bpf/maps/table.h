/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Layout of a table of flows: two arrays that the programs (lib/table) and the agent
 * (cilia/datapath/native/table.c) search and change side by side, without a lock.
 *
 * NAME has the *slots*, each a key and its entry. NAME_index has lines of the processor's cache:
 *
 *   header | sets of 16 cells | a bit for each slot that is taken | a hand for each CPU
 *
 * A secret hash of a key names its set, its home there, and a mark. A *cell* is 0, or a mark and
 * the number of a slot. The cells alone say what the table holds. A slot is written whole before a
 * cell names it; who takes that cell away, by compare-and-swap, gives the slot back.
 *
 * There is a set for every four slots, so that of a full table one in 200,000 has no cell left.
 */
#pragma once

#include <linux/types.h>

enum table_limit {
	TABLE_CELLS = 16,
	TABLE_SLOTS_PER_SET = 4,
	TABLE_MOST_SLOTS = 1 << 24,
	TABLE_ROW_BITS = 0,   /* unused; cilia.abi exports the name */
	TABLE_HELD_BACK = 64, /* free slots that a CPU takes at once: a word of bits */
};

struct table_line {
	__u32 cell[TABLE_CELLS];
};

/* First line of an index, written once by the loader. */
struct table_header {
	__u32 secret[10]; /* a word for each of the longest key's */
	__u32 sets;       /* they begin at line 1 */
	__u32 words;      /* words of 64 bits; those beyond the last slot are set */
	__u32 stride;     /* in words, by which a search for free slots comes by all of them */
	__u32 first_bits; /* line at which the bits begin */
	__u32 first_hand; /* likewise */
	__u32 step;       /* read only by programs of format version 2 */
};

/* Free slots that a CPU has taken, and gives to flows one behind another: the processor sees that
 * coming, where it would wait for any other memory that no cache holds. */
struct table_hand {
	__u64 spare; /* bits of `word` */
	__u32 word;
	__u32 pad;
};

_Static_assert(sizeof(struct table_line) == 64, "table_line");
_Static_assert(sizeof(struct table_header) == 64, "table_header");

/* Hash a key of `words` 64-bit words. The sum is NH (RFC 4418, 5.2.2), so two keys collide for one
 * secret in 2^32. NH is linear in each half word. The two multiplications that follow spread keys
 * with a constant stride as evenly as random keys.
 *
 * The loader rebuilds a pinned table only if its size or the type of its slots differs. A release
 * that changes this function must therefore change struct ct_entry as well. */
static inline __attribute__((always_inline)) __u64
table_hash(const volatile struct table_header *header, const __u64 *key, int words)
{
	__u64 sum = 0;

	for (int i = 0; i < words; i++)
		sum += (__u64)((__u32)key[i] + header->secret[2 * i]) *
		       ((__u32)(key[i] >> 32) + header->secret[2 * i + 1]);
	sum *= 0x9e3779b97f4a7c15ULL;
	return (sum ^ sum >> 32) * 0xc2b2ae3d27d4eb4fULL;
}

/* Line of a hash's set. */
static inline __u32 table_set(const volatile struct table_header *header, __u64 hash)
{
	return 1 + ((hash >> 32) * header->sets >> 32);
}

/* Cell of its set that a hash takes if it can; then those behind it. */
static inline __u32 table_home(__u64 hash)
{
	return hash >> 20 & (TABLE_CELLS - 1);
}

/* Upper byte of the cells of a hash; never 0. */
static inline __u32 table_mark(__u64 hash)
{
	return ((__u32)hash | TABLE_MOST_SLOTS) & -TABLE_MOST_SLOTS;
}

/* Slot that a cell names if it has this mark; else TABLE_MOST_SLOTS or more. */
static inline __u32 table_slot(__u32 cell, __u32 mark)
{
	return cell ^ mark;
}
