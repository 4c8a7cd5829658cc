// SPDX-License-Identifier: BSD-2-Clause
/*
 * Wraps libcuckoo's concurrent hash map as a session table for the lookup benchmark.
 *
 * Keys have 16 or 40 bytes, and are hashed with CRC32C, as in rte_hash.
 */
#include "lookup_tables.h"

#include <cstring>

#include <nmmintrin.h>

#include <libcuckoo/cuckoohash_map.hh>

namespace {

constexpr unsigned KEY6 = 40; /* The rest of THEIR_KEY6 is padding for rte_hash. */

template <unsigned Len> struct Key {
	uint64_t words[Len / 8];

	bool operator==(const Key &other) const
	{
		return !memcmp(words, other.words, Len);
	}
};

template <unsigned Len> struct Hash {
	size_t operator()(const Key<Len> &key) const
	{
		uint64_t crc = 0;

		for (uint64_t word : key.words)
			crc = _mm_crc32_u64(crc, word);
		/* libcuckoo derives a key's second bucket from the XOR of the hash's two halves
		 * (partial_key()). For two CRCs of one key, that would be a constant. */
		return crc * 0x9e3779b97f4a7c15;
	}
};

template <unsigned Len> using Map = libcuckoo::cuckoohash_map<Key<Len>, uint64_t, Hash<Len>>;

struct Either {
	Map<THEIR_KEY4> *four;
	Map<KEY6> *six;
};

template <unsigned Len> Key<Len> copied(const void *key)
{
	Key<Len> made;

	memcpy(made.words, key, Len);
	return made;
}

}

void *cuckoo_make(int family, uint64_t entries)
{
	if (family == 4)
		return new Either{ new Map<THEIR_KEY4>(entries + entries / 4), nullptr };
	return new Either{ nullptr, new Map<KEY6>(entries + entries / 4) };
}

void cuckoo_put(void *map, const void *key, uint64_t value)
{
	auto *either = static_cast<Either *>(map);

	if (either->four)
		either->four->insert(copied<THEIR_KEY4>(key), value);
	else
		either->six->insert(copied<KEY6>(key), value);
}

int cuckoo_contains(void *map, const void *key)
{
	auto *either = static_cast<Either *>(map);
	uint64_t value;

	if (either->four)
		return either->four->find(copied<THEIR_KEY4>(key), value);
	return either->six->find(copied<KEY6>(key), value);
}
