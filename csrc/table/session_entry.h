/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Defines the limits and the values that the session table's interface and its slots share.
 */
#ifndef XG_SESSION_ENTRY_H
#define XG_SESSION_ENTRY_H

#include <stdint.h>
#include <string.h>

#include "packet/session_lookup.h"

/* The maximum number of keys per burst look-up, which is enough for one AF_XDP burst. */
#define XG_BURST_MAX 64
#define XG_KEY_WORDS_MAX 3	/* The length of an IPv6 key in 64-bit words. */
#define XG_SLOT_END UINT64_MAX	/* The value of a cursor after the last slot. */
/* A wildcard owner for iteration, which matches every host and also unowned entries. */
#define XG_OWNER_ANY 65534
#define XG_NO_SLOT UINT32_MAX

struct xg_session_table;

/* The cold data of an entry, which only the writer needs. It is kept outside the shared memory, and
 * takes one cache line per bucket. */
struct xg_session_cold {
	__u64 opened_at;	/* The hybrid logical clock of the OPEN. */
	__u32 position;	/* The position of the last change in the owner's log. */
	/* When the entry became lingering or unowned. While it is open, the field holds the mark of
	 * xg_session_table_mark_at(). */
	__u32 changed_at_ms;
};

/* The values that a put stores for a session. The epoch is taken from the owner's state. */
struct xg_session_claim {
	__u16 owner;		/* A host id or XG_HOST_UNOWNED. */
	__u8 flags;		/* XG_META_LINGER or 0. */
	__u32 position;
	__u64 opened_at;
	__u32 now_ms;
};

/* An owner's state is loaded and stored as one word, so readers never see a partial update. */
static inline struct xg_owner_state xg_owner_load(const struct xg_owner_state *slot)
{
	__u64 word = XG_LOAD64(slot);
	struct xg_owner_state state;

	memcpy(&state, &word, sizeof(state));
	return state;
}

static inline void xg_owner_store(struct xg_owner_state *slot, struct xg_owner_state state)
{
	__u64 word;

	memcpy(&word, &state, sizeof(word));
	/* The release store ensures that a template is complete before an owner refers to it. */
	__atomic_store_n((__u64 *)slot, word, __ATOMIC_RELEASE);
}

#endif
