/* SPDX-License-Identifier: Apache-2.0 */
/* Population of a Maglev table (Eisenbud et al., NSDI 2016, section 3.4): backends take turns, as
 * often as their weights say, and each takes the free place that it prefers. The size is a prime.
 */
#include <string.h>

#include "native.h"

#define FREE 0xffff

void cilia_maglev_populate(uint16_t *table, uint32_t size, struct cilia_maglev_backend *backends, uint16_t count,
			   uint32_t heaviest)
{
	memset(table, FREE & 0xff, size * sizeof(*table));
	for (uint32_t taken = 0, i = 0; taken < size; i = i + 1 < count ? i + 1 : 0) {
		struct cilia_maglev_backend *backend = &backends[i];

		backend->credit += backend->weight;
		if (backend->credit < heaviest)
			continue;
		backend->credit -= heaviest;
		while (table[backend->place] != FREE)
			backend->place = (backend->place + backend->skip) % size;
		table[backend->place] = i;
		taken++;
	}
}
