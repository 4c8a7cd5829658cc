/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Removes the entries that no forwarder uses, with the CLOCK algorithm of page replacement.
 *
 * The writer moves a hand over the slots. It sets the IDLE bit in each entry's meta word, and
 * removes an entry that still has the bit from the last round. A forwarder that finds the bit
 * clears it. A look-up loads the meta word anyway, so a session costs its forwarders one write per
 * round, and no further cache line. That also works between processes that share the memory.
 *
 * This is the only write of a reader. Two rules keep it from interfering with the writer:
 *
 *   - A reader changes only a word that has the bit, by a compare-and-swap of the whole word.
 *   - The writer never copies the bit. It either stores a word without it (set_meta), or changes
 *     the word atomically (add_overflow). So a put and a cuckoo move count as use. A moved entry
 *     could otherwise meet the hand twice in one round.
 *
 * The agent never moves the hand, so its BPF maps never contain the bit.
 */
#ifndef XG_SESSION_IDLE_H
#define XG_SESSION_IDLE_H

#include "table/session_table.h"

/* Advances the hand by `slots` slots, but by no more than one round. */
void xg_session_table_remove_idle(struct xg_session_table *table, __u32 slots);

/* (reader) Works like xg_session_table_find_burst(), and marks the entries that it finds as used.
 * `count` is at most XG_BURST_MAX. */
void xg_session_table_use_burst(const struct xg_session_table *table, const void *keys,
				unsigned int count, __u64 *metas);

#endif
