/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* State of one packet from a pod to a service, from the service stage to the update of its service
 * entry. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/ct/key.h"
#include "lib/lb/frontend.h"
#include "maps/conntrack.h"

struct lb_context {
	struct lb_selection selection;
	struct ct_lookup service; /* key of the service entry */
	__be16 client_port;       /* source port that the backend sees */
	__u8 displaced;           /* CT_DISPLACED or 0 */
	__u8 has_service_entry;
	__u8 is_valid;       /* nothing has changed since the service entry was written */
	__u8 is_new_backend; /* the backend was selected for this packet */
	__u8 pad[2];
};

/* Return the tuple of the backend entry that the selection leads to. */
static __always_inline struct ct_twin selected_tuple(const struct lb_context *lb)
{
	return (struct ct_twin){lb->selection.backend.address, lb->selection.backend.port,
				lb->client_port};
}

static __always_inline bool is_hairpin(const struct lb_selection *selection)
{
	return is_same_address(&selection->client, &selection->backend.address);
}
