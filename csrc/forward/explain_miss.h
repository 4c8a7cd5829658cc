/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Applies the XDP program's reset rules (packet/reset_rules.h) to a miss, for `explain`.
 *
 * The forwarder floods every miss, because the XDP program applies these rules before it redirects
 * a frame. They need the values of some of its maps, which the caller copies from a running host.
 */
#ifndef XG_EXPLAIN_MISS_H
#define XG_EXPLAIN_MISS_H

#include <stdbool.h>
#include <stdint.h>

#include "packet/reset_rules.h"

/* The values of the XDP program's maps for one session. */
struct xg_miss_state {
	struct xg_config config;
	struct xg_lost_client client;
	bool has_client;	/* `client` is valid. */
	bool has_entry;		/* The session table has a valid entry. */
	uint16_t owner;		/* The failed owner, if the session is lost. */
	uint16_t lost;		/* That owner's XG_OWNER_* flags, or 0. */
	uint64_t complete_ns;
	uint64_t probed_ns;
	uint64_t now;
};

static inline int xg_frame_has_data(const uint8_t *frame, const struct xg_packet *packet)
{
	return packet->protocol == XG_PROTO_TCP &&
	       xg_has_data(packet, frame + packet->l4_offset + XG_TCP_WORDS_AT);
}

/* Returns the enum xg_lost_rule for a packet of a lost session. */
static inline int xg_explain_lost(struct xg_miss_state *state, const uint8_t *frame,
				  const struct xg_packet *packet)
{
	return xg_lost_rule_of(&state->config, packet, xg_frame_has_data(frame, packet),
			       state->has_client ? &state->client : NULL, state->owner, state->lost,
			       state->now);
}

/* Returns the enum xg_reset_cause for which an ordinary miss is passed, or 0 if it is flooded. */
static inline int xg_explain_unowned(struct xg_miss_state *state, const uint8_t *frame,
				     const struct xg_packet *packet)
{
	int has_agent = xg_agent_recently_alive(&state->config, state->now) ||
			xg_has_remote_agent(&state->config, state->probed_ns, state->now);

	if (!state->has_client || state->client.owner != XG_HOST_UNOWNED)
		return 0;
	if (packet->protocol == XG_PROTO_UDP) {
		if (state->has_entry && !state->lost)
			return 0;
		return xg_is_unclaimed(&state->client, state->now) ? XG_RESET_UNCLAIMED : 0;
	}
	if (!xg_frame_has_data(frame, packet))
		return 0;
	return xg_miss_cause(&state->config, packet, &state->client, state->complete_ns, has_agent,
			     state->now);
}

#endif
