/* SPDX-License-Identifier: Apache-2.0 */
/* Fills a Maglev table (see cilia/kernel/datapath/maglev.py). Backends take turns in proportion to
 * their weights. In each turn, a backend draws its next preferred slot with SplitMix64, and
 * takes the slot if it is free.
 */
#include <string.h>

#include "native.h"

#define FREE 0xffff

static uint32_t next_place(uint64_t *seed, uint32_t size)
{
	uint64_t mixed = *seed += 0x9e3779b97f4a7c15;

	mixed = (mixed ^ mixed >> 30) * 0xbf58476d1ce4e5b9;
	mixed = (mixed ^ mixed >> 27) * 0x94d049bb133111eb;
	return (mixed >> 32) * size >> 32;
}

void cilia_maglev_populate(uint16_t *table, uint32_t size, struct cilia_maglev_backend *backends, uint16_t count,
			   uint32_t price)
{
	memset(table, FREE & 0xff, size * sizeof(*table));
	for (uint32_t taken = 0, i = 0; taken < size; i = i + 1 < count ? i + 1 : 0) {
		struct cilia_maglev_backend *backend = &backends[i];

		for (backend->credit += backend->weight; backend->quota && backend->credit >= price;
		     backend->credit -= price) {
			const uint32_t place = next_place(&backend->seed, size);

			if (table[place] == FREE) {
				table[place] = i;
				backend->quota--;
				taken++;
			}
		}
	}
}