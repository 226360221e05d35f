// SPDX-License-Identifier: Apache-2.0
/* Hash 8,000 strided keys into 2,048 sets, for many strides and secrets, and print the highest
 * number of sets that stayed empty. Each stride is one bit of the address or port word. */
#include <stdio.h>
#include <stdlib.h>

#include "maps/table.h"

#define SETS    2048
#define KEYS    8000
#define SECRETS 500

static int count_empty(const struct table_header *header, int bit)
{
	char is_used[1 + SETS] = {};
	int empty = 0;

	for (__u64 number = 1; number <= KEYS; number++) {
		__u64 key[2] = {};

		key[bit / 32] = number << bit % 32;
		is_used[table_set(header, table_hash(header, key, 2))] = 1;
	}
	for (int set = 1; set <= SETS; set++)
		empty += !is_used[set];
	return empty;
}

int main(void)
{
	struct table_header header = {.sets = SETS};
	int most = 0;

	for (int round = 0; round < SECRETS; round++) {
		for (int i = 0; i < 4; i++)
			header.secret[i] = random() ^ random() << 16;
		for (int bit = 0; bit < 64; bit++) {
			int empty = count_empty(&header, bit);

			most = empty > most ? empty : most;
		}
	}
	printf("%d\n", most);
	return 0;
}
