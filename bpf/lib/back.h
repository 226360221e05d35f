/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Search for the back of a pod's flow to a service: its own, or a key that no other flow has. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/balance.h"
#include "lib/decision.h"
#include "lib/twin.h"

#define PORT_TRIES     16
#define LOCAL_PORTS    32768 /* first of those that Linux takes by itself, by default */
#define SPARE_PORTS    61000 /* first behind them */
#define SLOTS_SEARCHED 64

/* Holders of a key. */
enum {
	BACK_FREE,   /* nobody */
	BACK_CLOSED, /* a connection that is over, and the packet begins one */
	BACK_OWN,
	BACK_TAKEN,
};

static __always_inline struct ct_twin chosen_twin(const struct visit *visit)
{
	return (struct ct_twin){visit->choice.backend.address, visit->choice.backend.port,
				visit->client_port};
}

static __always_inline bool is_hairpin(const struct choice *choice)
{
	return is_same_address(&choice->client, &choice->backend.address);
}

/* Put the key of the visit's back into the room; returns who holds it. Global, as are those below,
 * so that the verifier looks at each once. */
__noinline int probe_back(const struct packet *packet)
{
	struct scratch *room = scratch();
	const struct address *client;
	const struct ct_entry *back;
	struct ct_twin twin;

	if (!packet || !room)
		return BACK_TAKEN;
	client = is_hairpin(&room->visit.choice) ? gateway_for(packet->family) : &packet->source;
	twin = chosen_twin(&room->visit);
	room->from = twin_key((union ct_key *)&room->key, client, &twin, packet->protocol);
	back = lookup_flow(packet, (union ct_key *)&room->key);
	if (!back)
		return BACK_FREE;
	if (is_syn(packet) && is_closed(back))
		return BACK_CLOSED;
	twin = (struct ct_twin){packet->destination, packet->destination_port, packet->source_port};
	return has_twin(back, CT_BACK, &twin) && back->initiator == room->from ? BACK_OWN
									       : BACK_TAKEN;
}

/* Probe the port of one try: first the client's own, unless the key would be the front's or one
 * that the host may want; then others, for one flow always the same. */
__noinline int probe_port(const struct packet *packet, __u32 try)
{
	__u32 hash, first = try < PORT_TRIES / 2 ? SPARE_PORTS : LOCAL_PORTS;
	struct scratch *room = scratch();
	const struct choice *choice;

	if (!packet || !room)
		return BACK_TAKEN;
	choice = &room->visit.choice;
	room->visit.client_port = packet->source_port;
	if (try || is_hairpin(choice) ||
	    (choice->backend.port == choice->to.port &&
	     is_same_address(&choice->backend.address, &choice->to.address))) {
		hash = (tag_of(packet->family, (union ct_key *)&room->visit.front) + try) *
			   TAG_PRIME_1 >>
		       32;
		room->visit.client_port = bpf_htons(first + hash % (0x10000 - first));
		if (room->visit.client_port == packet->source_port)
			return BACK_TAKEN;
	}
	return probe_back(packet);
}

/* Find a port from which the client talks to the backend that was chosen; returns who holds its
 * key. */
__noinline int find_port(const struct packet *packet)
{
	int holder = BACK_TAKEN;

#pragma nounroll
	for (__u32 try = 0; try < PORT_TRIES && holder == BACK_TAKEN; try++)
		holder = probe_port(packet, try);
	return holder;
}

/* Probe the backend in a slot of the frontend. */
__noinline int probe_slot(const struct packet *packet, __u32 index)
{
	struct scratch *room = scratch();

	return room && take_slot(&room->visit.choice, index) ? probe_port(packet, 0) : BACK_TAKEN;
}

/* Find the backend of a connection that has lost its front, among the first of so many slots. */
__noinline int recover_back(const struct packet *packet, __u32 slots)
{
#pragma nounroll
	for (__u32 i = 0; i < SLOTS_SEARCHED && i < slots; i++)
		if (probe_slot(packet, i) == BACK_OWN)
			return true;
	return false;
}
