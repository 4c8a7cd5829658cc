/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Declares the tables that ours is compared with, rte_hash and libcuckoo, and their key sizes.
 */
#ifndef XG_LOOKUP_TABLES_H
#define XG_LOOKUP_TABLES_H

#include <stddef.h>
#include <stdint.h>

/* A key is the 5-tuple (both addresses, both ports, protocol): 13 or 37 bytes, plus padding.
 * rte_hash compares keys of 16 and 48 bytes with vector instructions (rte_hash_create()). */
#define THEIR_KEY4 16
#define THEIR_KEY6 48
#define THEIR_KEY_MAX THEIR_KEY6

#ifdef __cplusplus
extern "C" {
#endif

/* Creates an rte_hash. `pages` is MADV_HUGEPAGE or MADV_NOHUGEPAGE. On failure, it prints the
 * reason and returns NULL. */
void *rte_make(int family, uint64_t entries, int pages);
int rte_put(void *table, const void *key, uint64_t value);
/* Looks up `count` keys of `len` bytes each, in bursts. Returns the number of hits. */
uint64_t rte_ask(const void *table, const char *queries, size_t len, uint64_t count);

void *cuckoo_make(int family, uint64_t entries);
void cuckoo_put(void *map, const void *key, uint64_t value);
int cuckoo_contains(void *map, const void *key);

#ifdef __cplusplus
}
#endif

#endif
