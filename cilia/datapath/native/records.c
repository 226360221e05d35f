/* SPDX-License-Identifier: Apache-2.0 */
/* Compresses records of a few hundred bytes, for which zlib spends most of its time on Huffman
 * tables. The result never leaves the process. It is a sequence of two kinds of items (LZ77):
 *
 *     0nnnnnnn, then n + 1 bytes     these bytes
 *     1nnnnnnn, then a distance      n + MIN_COPY bytes from that far back in the record
 */
#include <endian.h>
#include <string.h>

#include "native.h"

enum { IS_COPY = 128, MAX_LITERAL = 128, MIN_COPY = 3, MAX_COPY = MIN_COPY + 127, MAX_DISTANCE = 255 };

static uint8_t hash_at(const uint8_t *at)
{
	return (at[0] | at[1] << 8 | at[2] << 16) * 0x9e3779b1u >> 24;
}

static uint64_t word_at(const uint8_t *at)
{
	uint64_t word;

	memcpy(&word, at, sizeof(word));
	return le64toh(word);
}

static inline uint32_t copy_length(const uint8_t *record, uint32_t size, uint32_t at, uint32_t distance)
{
	const uint32_t limit = size - at < MAX_COPY ? size - at : MAX_COPY;
	const uint8_t *to = record + at, *from = to - distance;
	uint32_t length = 0;

	if (!distance || distance > MAX_DISTANCE)
		return 0;
	for (; length + 8 <= limit; length += 8) {
		const uint64_t difference = word_at(to + length) ^ word_at(from + length);

		if (difference)
			return length + __builtin_ctzll(difference) / 8;
	}
	while (length < limit && to[length] == from[length])
		length++;
	return length;
}

uint32_t cilia_compress_record(const uint8_t *record, uint16_t size, uint8_t *packed)
{
	uint16_t seen_at[256] = {};
	uint32_t at = 0, used = 0, literals = 0, stride = 0;

	while (at < size) {
		/* Records repeat rows of one length, so the previous distance often fits again. */
		uint32_t distance = stride, length = copy_length(record, size, at, stride);

		if (at + MIN_COPY <= size) {
			uint16_t *seen = &seen_at[hash_at(record + at)];
			const uint32_t other = copy_length(record, size, at, at - *seen);

			if (other > length) {
				length = other;
				distance = at - *seen;
			}
			*seen = at;
		}
		if (length >= MIN_COPY) {
			packed[used++] = IS_COPY | (length - MIN_COPY);
			packed[used++] = stride = distance;
			at += length;
			literals = 0;
			continue;
		}
		used += !literals;
		packed[used - literals - 1] = literals;
		packed[used++] = record[at++];
		literals = (literals + 1) % MAX_LITERAL;
	}
	return used;
}

uint32_t cilia_expand_record(const uint8_t *packed, uint32_t size, uint8_t *record, uint32_t capacity)
{
	uint32_t at = 0, used = 0;

	while (at + 1 < size) {
		const uint8_t head = packed[at++];
		const uint32_t length = head & IS_COPY ? head - IS_COPY + MIN_COPY : head + 1;

		if (length > capacity - used || (head & IS_COPY ? packed[at] > used : length > size - at))
			return 0;
		if (head & IS_COPY) {
			const uint8_t *from = record + used - packed[at++];

			for (uint32_t i = 0; i < length; i++) /* the ranges may overlap */
				record[used + i] = from[i];
		} else {
			memcpy(record + used, packed + at, length);
			at += length;
		}
		used += length;
	}
	return used;
}
