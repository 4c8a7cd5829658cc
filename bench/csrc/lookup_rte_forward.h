/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Declares the forwarder on rte_hash, with which ours is compared.
 */
#ifndef XG_LOOKUP_RTE_FORWARD_H
#define XG_LOOKUP_RTE_FORWARD_H

#include "forward/forwarder.h"

/* `tables` has the results of rte_make() for IPv4 and IPv6. One is NULL if no frame needs it. */
int rte_put_packet(void *const tables[2], const struct xg_packet *packet, uint16_t owner);

/* Sends XG_BURST valid frames to their owners, or floods them. */
void rte_forward(void *const tables[2], struct xg_forwarder *forwarder, struct xg_frame *frames);

#endif
