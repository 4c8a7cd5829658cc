/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines how a BPF program marks its calls of conntrack's kfuncs for the loader.
 */
#ifndef XG_CONNTRACK_CALLS_H
#define XG_CONNTRACK_CALLS_H

/* The ELF section of the XDP programs that have such calls. */
#define XG_XDP_WITH_CONNTRACK "xdp/conntrack"

/* The placeholders are calls of helpers with these numbers, which no kernel has. */
#define XG_CALL_CT_LOOKUP 0x58470001
#define XG_CALL_CT_RELEASE 0x58470002

#endif
