/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The value of cilia_egress_claims, which only gateways have (lib/egress_nat/claims.h). */
#pragma once

#include <linux/types.h>

/* The uplink on which this node has won a floating egress address. */
struct egress_claim {
	__u32 ifindex;
	__u8 mac[6];
	__u8 pad[2];
};

_Static_assert(sizeof(struct egress_claim) == 12, "egress_claim");
