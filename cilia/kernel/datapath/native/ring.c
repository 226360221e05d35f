/* SPDX-License-Identifier: Apache-2.0 */
/* Consumes a limited number of records from a BPF ring buffer (kernel/bpf/ringbuf.c).
 *
 * Page 0 holds the consumer position, page 1 holds the producer position, and the data follows.
 * The start of the data is mapped again after its end, so every record is contiguous. A record
 * is a u32 length with two flags, a u32 page offset, and the payload, padded to 8 bytes.
 * Programs may commit records out of order, so a drain stops at the first uncommitted record.
 */
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "native.h"

#define HEADER 8

struct cilia_ring {
	unsigned long *consumer;
	unsigned long *producer;
	const char *data;
	size_t page;
	size_t mapped; /* bytes from `producer` on */
	uint32_t size;
};

struct cilia_ring *cilia_ring_open(int fd, uint32_t size, uint32_t record_size)
{
	struct cilia_ring *ring = calloc(1, sizeof(*ring));

	if (!ring)
		return NULL;
	ring->page = (size_t)sysconf(_SC_PAGESIZE);
	ring->size = size;
	ring->mapped = ring->page + size + (record_size < size ? record_size : size);
	ring->consumer = mmap(NULL, ring->page, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	if (ring->consumer == MAP_FAILED)
		goto free_ring;
	ring->producer = mmap(NULL, ring->mapped, PROT_READ, MAP_SHARED, fd, (off_t)ring->page);
	if (ring->producer == MAP_FAILED)
		goto unmap_consumer;
	ring->data = (const char *)ring->producer + ring->page;
	return ring;

unmap_consumer:
	munmap(ring->consumer, ring->page);
free_ring:
	free(ring);
	return NULL;
}

void cilia_ring_close(struct cilia_ring *ring)
{
	munmap(ring->producer, ring->mapped);
	munmap(ring->consumer, ring->page);
	free(ring);
}

void cilia_ring_drain(struct cilia_ring *ring, void *out, uint32_t record_size, uint32_t limit,
		      struct cilia_drained *drained)
{
	unsigned long position = *ring->consumer;
	const unsigned long produced = __atomic_load_n(ring->producer, __ATOMIC_ACQUIRE);
	char *to = out;

	memset(drained, 0, sizeof(*drained));
	for (uint32_t seen = 0; position < produced && seen < limit; seen++) {
		const char *record = ring->data + (position & (ring->size - 1));
		const uint32_t header = __atomic_load_n((const uint32_t *)record, __ATOMIC_ACQUIRE);
		const uint32_t length = header & ~(BPF_RINGBUF_BUSY_BIT | BPF_RINGBUF_DISCARD_BIT);

		if (header & BPF_RINGBUF_BUSY_BIT)
			break;
		if (header & BPF_RINGBUF_DISCARD_BIT) {
			drained->discarded++;
		} else if (length > record_size) {
			drained->misfits++;
		} else {
			memcpy(to, record + HEADER, length);
			memset(to + length, 0, record_size - length);
			to += record_size;
			drained->records++;
		}
		position += (length + HEADER + 7UL) & ~7UL;
		/* Release each record at once, so that programs have space during a long drain. */
		__atomic_store_n(ring->consumer, position, __ATOMIC_RELEASE);
	}
	drained->backlog = __atomic_load_n(ring->producer, __ATOMIC_ACQUIRE) - position;
}
