/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Local redirect policies: new flows to a frontend go to pods of this node while one is ready.
 *
 * A redirected ClusterIP keeps its entry, which gets FRONTEND_HAS_REDIRECT. The local backends are
 * in a second entry with the scope FRONTEND_SCOPE_REDIRECT. Both entries have the same service ID,
 * so existing flows keep their backends when a redirect starts or ends.
 *
 * A redirected address has one entry, with FRONTEND_ONLY_REDIRECT. A flow that is not redirected
 * goes to the address itself. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/lb/frontend.h"
#include "maps/service.h"

/* Return true if the client is a backend of a policy with skipRedirectFromBackend. */
__noinline bool skips_redirect(const struct lb_selection *selection)
{
	struct backend key;
	const __u32 *flags;

	if (!selection)
		return false;
	key = (struct backend){selection->frontend.service, selection->client, selection->to.port,
			       selection->to.protocol, 0};
	flags = bpf_map_lookup_elem(&cilia_backends, &key);
	return flags && *flags & BACKEND_SKIPS_REDIRECT;
}

/* Replace a service's frontend by its redirect; returns false if the agent has just deleted the
 * redirect, or has not written it yet. The selection's frontend is then undefined. */
__noinline bool select_redirect(struct lb_selection *selection)
{
	struct frontend_key key;

	if (!selection)
		return false;
	key = selection->to;
	key.is_external = FRONTEND_SCOPE_REDIRECT;
	return select_frontend(selection, &key);
}

/* Return true if a frontend with FRONTEND_ONLY_REDIRECT takes the client's new flows. */
static __always_inline bool takes_new_flows(const struct lb_selection *selection)
{
	return selection->frontend.count && !skips_redirect(selection);
}

/* Apply the redirect, if any, of the frontend that a new flow of `selection->client` has found.
 * Returns false if the flow must not be translated. */
static __always_inline bool follow_redirect(struct lb_selection *selection)
{
	if (selection->frontend.flags & FRONTEND_ONLY_REDIRECT)
		return takes_new_flows(selection);
	if (!(selection->frontend.flags & FRONTEND_HAS_REDIRECT) || skips_redirect(selection))
		return true;
	return select_redirect(selection) || find_exact_frontend(selection);
}
