/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Parses the common payloads of a peer's ownership log, for the native fast path.
 *
 * The common payloads are a batch of records, a heartbeat, or a batch followed by a heartbeat
 * (docs/internals/wire-format.md). The Python core parses all other payloads.
 */
#ifndef XG_LOG_PAYLOAD_H
#define XG_LOG_PAYLOAD_H

#include <endian.h>
#include <errno.h>
#include <stdbool.h>

#include "records/record_format.h"

#define XG_SECTION_BATCH 0x01
#define XG_BATCH_LEN 16	/* The length of a batch section's body: its number and its clock. */
#define XG_HEARTBEAT_LEN (XG_SECTION_HEADER_LEN + 48)
/* The length of the three 64-bit numbers at the end of a heartbeat: the last batch number, the
 * digest and the session count. */
#define XG_HEARTBEAT_NUMBERS 24
#define XG_HEARTBEAT_PREFIX_LEN (XG_HEARTBEAT_LEN - XG_HEARTBEAT_NUMBERS)

struct xg_log_payload {
	const __u8 *records;	/* The batch's consecutive record sections. */
	size_t len;
	__u64 clock;		/* The hybrid logical clock of the batch. */
	__u64 digest;		/* This field and `sessions` come from the heartbeat. */
	__u64 sessions;
	bool has_batch;
	bool has_heartbeat;
};

static inline __u64 xg_load_be64(const __u8 *bytes)
{
	__u64 word;

	memcpy(&word, bytes, sizeof(word));
	return be64toh(word);
}

/* Parses a payload into `out`. `prefix` holds the XG_HEARTBEAT_PREFIX_LEN bytes with which each of
 * the peer's heartbeats should begin. `last_batch` is the number of the peer's previous batch.
 * Returns 0, or -EBADMSG if the payload is not a common one or its batch is out of sequence. */
static inline int xg_read_log_payload(struct xg_log_payload *out, const __u8 *payload, size_t len,
				      const __u8 *prefix, __u64 last_batch)
{
	static const __u8 head[] = { XG_SECTION_BATCH, 0, 0, XG_BATCH_LEN };
	const __u8 *batch = payload + sizeof(head);

	memset(out, 0, sizeof(*out));
	if (len >= XG_HEARTBEAT_LEN &&
	    !memcmp(payload + len - XG_HEARTBEAT_LEN, prefix, XG_HEARTBEAT_PREFIX_LEN)) {
		const __u8 *numbers = payload + len - XG_HEARTBEAT_NUMBERS;

		len -= XG_HEARTBEAT_LEN;
		out->has_heartbeat = true;
		out->digest = xg_load_be64(numbers + 8);
		out->sessions = xg_load_be64(numbers + 16);
		if (xg_load_be64(numbers) != last_batch + (len > 0))
			return -EBADMSG;
	}
	if (!len)
		return out->has_heartbeat ? 0 : -EBADMSG;
	if (len < sizeof(head) + XG_BATCH_LEN || memcmp(payload, head, sizeof(head)) ||
	    xg_load_be64(batch) != last_batch + 1)
		return -EBADMSG;
	out->has_batch = true;
	out->clock = xg_load_be64(batch + 8);
	out->records = batch + XG_BATCH_LEN;
	out->len = len - sizeof(head) - XG_BATCH_LEN;
	return 0;
}

#endif
