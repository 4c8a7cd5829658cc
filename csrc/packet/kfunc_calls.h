/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines how a BPF program calls a kfunc that the running kernel may lack.
 *
 * Such a call is a placeholder. The loader replaces it with a call of the kfunc, or with the result
 * 0 if the kfunc is unavailable. pyxdp_gossip/linux/bpf/kfuncs.py explains why it is not a weak
 * symbol.
 */
#ifndef XG_KFUNC_CALLS_H
#define XG_KFUNC_CALLS_H

/* The ELF section of the XDP programs that have placeholders. */
#define XG_XDP_WITH_KFUNCS "xdp/kfuncs"

enum xg_kfunc {
	XG_KFUNC_bpf_xdp_pull_data,
	XG_KFUNC_bpf_xdp_ct_lookup,
	XG_KFUNC_bpf_ct_release,
	XG_KFUNCS,
};

/* A placeholder is the call of a helper whose number no kernel has. */
#define XG_KFUNC_BASE 0x58470000
#define XG_KFUNC(result, name, ...) \
	static result (*const name)(__VA_ARGS__) = (void *)(XG_KFUNC_BASE + XG_KFUNC_##name)

#endif
