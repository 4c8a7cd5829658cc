/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Makes backed-off TCP clients retransmit now (RFC 6069).
 *
 * A client doubles its retransmission timeout (RTO) after every loss. Each ICMP unreachable error
 * that quotes the lost segment reverts one doubling, and the client retransmits at once if the
 * shorter timeout has already expired. Linux implements this in tcp_ld_RTO_revert(), for IPv6 since
 * 5.8. On other systems the error does not affect an open connection (RFC 1122 section 4.2.3.9).
 */
#ifndef XG_RTO_REVERT_H
#define XG_RTO_REVERT_H

#include "raw/raw_send.h"

/* Sends the ICMP errors. Each event identifies a client and the segment that it should retransmit.
 * `doublings` is the number of RTO backoff steps to revert. Packets that the kernel rejects are
 * dropped. */
void xg_rto_revert_send(const struct xg_raw_sender *sender, const struct xg_event *events,
			__u32 count, __u32 doublings);

#endif
