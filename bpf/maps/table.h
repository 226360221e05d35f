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
 * Linux gives the connections to one destination ascending ports, 2 to 16 apart. So keys that
 * differ only in TABLE_ROW_BITS of their higher port are a *row*: they have sets one behind
 * another, each its own, from where the row's hash says. The processor sees that coming, and waits
 * 150 ns for a line anywhere else.
 *
 * There is a set for every four slots, so that of a full table one in 200,000 has no cell left.
 */
#pragma once

#include <linux/types.h>

enum table_limit {
	TABLE_CELLS = 16,
	TABLE_SLOTS_PER_SET = 4,
	TABLE_MOST_SLOTS = 1 << 24,
	TABLE_ROW_BITS = 0x7fe, /* bits of a port in which the keys of a row differ */
	TABLE_HELD_BACK = 64,   /* free slots that a CPU takes at once: a word of bits */
};

/* With another hash its member needs another name: the loader makes a table anew by its types. */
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
	__u32 step;       /* half the way from one set to the next, in the upper half of a hash */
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

/* Hash of a key of so many words, the last of which begins with its ports. That of its row is NH
 * (RFC 4418, 5.2.2), under which two collide once in 2^32 secrets, and a multiplication that
 * spreads what is alike. Which end has which port doesn't count.
 *
 * Limit: the mixing is weak for keys that differ by a constant stride. Roughly one secret in a
 * hundred spreads such keys unevenly, so some sets fill up before the table does. */
static inline __attribute__((always_inline)) __u64
table_hash(const volatile struct table_header *header, const __u64 *key, int words)
{
	__u32 ports = __builtin_bswap32(key[words - 1]), turned = ports << 16 | ports >> 16, within;
	__u64 sum = 0;

	if (turned < ports)
		ports = turned; /* the higher one is the lower half */
	within = ports & TABLE_ROW_BITS;
	for (int i = 0; i < words; i++)
		sum += (__u64)((i < words - 1 ? (__u32)key[i] : ports ^ within) +
			       header->secret[2 * i]) *
		       ((__u32)(key[i] >> 32) + header->secret[2 * i + 1]);
	return (sum ^ sum >> 32) * 0x9e3779b97f4a7c15ULL + ((__u64)(within * header->step) << 32);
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
