/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Sends packets through a third host, while an owner is unreachable from here but not from there.
 *
 * The agent selects the third host (gossip/paths/detours.py). That host gets the strays of the
 * owners without a header template. It gets all TCP misses too, because this host may lack those
 * owners' sessions. This host's socket queries do not reach the owners either, so the third host's
 * agent checks the clients, as it does for a host without an agent. A datagram is first flooded as
 * usual, and takes the detour if no host has claimed it.
 *
 * The third host passes a packet on to the owner in its own table, or else floods a segment and
 * returns a datagram. All of these go out directly, so no packet takes a second detour.
 */
#ifndef XG_BPF_DETOUR_H
#define XG_BPF_DETOUR_H

#include "bpf/lib/tunnel.h"

/* Returns the third host's header template, or XG_NO_TEMPLATE. Only a running agent would notice
 * that the third host has failed, so there is no detour without one. The function is global so that
 * the verifier checks it once. */
__noinline int detour_template(void)
{
	struct xg_config *cfg = the_config();

	if (!cfg || !cfg->detour || !agent_alive(cfg))
		return XG_NO_TEMPLATE;
	return template_of_active(cfg->detour - 1);
}

static __always_inline int has_detour(void)
{
	return detour_template() != XG_NO_TEMPLATE;
}

/* Sends a packet to the third host, whose agent checks the client if its table has no owner. */
static __always_inline enum xg_verdict
send_on_detour(struct xdp_md *ctx, const struct xg_packet *packet, __u8 mark,
	       enum xg_verdict verdict)
{
	return encapsulate(ctx, packet, detour_template(), XG_MARK_DETOUR | XG_MARK_NO_AGENT | mark,
			   verdict);
}

static __always_inline int is_detour(const struct xg_tunnel *tunnel)
{
	return (tunnel->shim.mark & XG_MARK_DETOUR) == XG_MARK_DETOUR && !tunnel->is_flood;
}

/* Returns the header template of the host that owns a session according to the table, or
 * XG_NO_TEMPLATE. The function is global so that the verifier checks it once. */
__noinline int template_of_owner(const struct xg_packet *packet, __u32 slot)
{
	struct found found = {};

	if (!packet)
		return XG_NO_TEMPLATE;
	found.hash = session_hash(packet, (__u16)slot);
	find_session_in(packet, (__u16)slot, &found, 1);
	return found.meta ? found.template_index : XG_NO_TEMPLATE;
}

#endif
