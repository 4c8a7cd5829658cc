/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Moves a session table into a larger one, in steps, while readers and the writer keep using it.
 *
 * The larger table, the successor, has the same hash key. From the start of the growth, each change
 * of the table is applied to the successor too. A cursor copies the remaining entries. Once it has
 * reached the end, the two tables are equal, and readers may use either until the growth finishes.
 *
 * Readers are not tracked. So a replaced table keeps its address range, without the pages behind
 * it, until the last successor is destroyed. A reader that is still inside a look-up reads zeros,
 * and then repeats it in the successor.
 *
 * All functions but xg_session_table_latest() belong to the writer thread.
 */
#ifndef XG_SESSION_GROWTH_H
#define XG_SESSION_GROWTH_H

#include "table/session_table.h"

/*
 * Creates the successor in `memory`, which must be filled with zeros, or in anonymous memory if
 * `memory` is NULL.
 *
 * Returns 0, an error of xg_session_table_create(), or one of these:
 *   -EBUSY    The table is growing already.
 *   -EINVAL   `buckets` does not enlarge the table by at least a quarter.
 */
int xg_session_table_begin_growth(struct xg_session_table *table, __u32 buckets, void *memory,
				  size_t len);

/* Copies the entries of the next `slots` slots. Returns 1 if the successor is complete, 0 if it is
 * not, or -EINVAL if the table is not growing. */
int xg_session_table_continue_growth(struct xg_session_table *table, __u32 slots);

/* Replaces *table with its successor. Returns 0, or -EINVAL if that is missing or incomplete. */
int xg_session_table_finish_growth(struct xg_session_table **table);

/* Replaces *table with `new`, which then owns it. Readers follow as they do after a growth. */
void xg_session_table_replace(struct xg_session_table **table, struct xg_session_table *new);

/* Writes a table with the same entries and hash key into `memory`, which must be filled with zeros.
 * Returns 0, an error of xg_session_table_create(), or -ENOSPC if the entries do not fit. */
int xg_session_table_copy(const struct xg_session_table *table, __u32 buckets, void *memory,
			  size_t len);

/* Frees the pages that the table has allocated. They read as zeros afterwards. */
void xg_session_table_release_pages(struct xg_session_table *table);

/* (reader) Returns the table that has replaced `table`, or else `table`, which may be NULL. A
 * reader that keeps a pointer to a table calls this function before each burst. */
const struct xg_session_table *xg_session_table_latest(const struct xg_session_table *table);

#endif
