# SPDX-License-Identifier: BSD-2-Clause
# Traces, encapsulates or decapsulates a single frame. core.pyx includes this file.

cdef extern from "packet/packet_parse.h" nogil:
    enum:
        XG_PARSE_OK

    struct xg_packet:
        u32 source_be[4]
        u32 destination_be[4]
        u16 source_port_be
        u16 destination_port_be
        u16 l3_offset
        u8 family
        u8 protocol
        u8 tcp_flags

    int xg_parse_frame(const void *data, const void *end, xg_packet *packet) noexcept


cdef extern from "packet/header_template.h" nogil:
    u32 xg_outer_ip_len(const xg_template *tmpl, const xg_packet *packet) noexcept
    u32 xg_template_apply(void *dst, const void *end, const xg_template *tmpl,
                          const xg_packet *packet, u8 mark, u32 inner_sum) noexcept
    u32 xg_sum_for(const xg_template *tmpl, const void *l3, const void *end,
                   const xg_packet *packet) noexcept


cdef extern from "forward/template_match.h" nogil:
    bint xg_template_matches(const xg_template *tmpl, const u8 *frame, size_t length) noexcept


cdef extern from "forward/explain.h" nogil:
    enum:
        XG_STEPS_MAX

    struct xg_step:
        u32 code
        u32 value
        u32 bound

    struct xg_explanation:
        xg_packet packet
        xg_step steps[XG_STEPS_MAX]
        u32 step_count
        u32 sender_be[4]
        u8 has_packet
        u8 is_tunnel

    void xg_explain(const xg_forwarder *forwarder, xg_frame *frame, xg_kernel_lookup kernel,
                    xg_explanation *explanation) noexcept


cdef extern from "forward/explain_miss.h" nogil:
    enum:
        XG_HEARTBEAT_LIMIT_NS
        XG_LOST_POLICY_LAPSED
        XG_LOST_NEEDS_QUERY
        XG_LOST_RST
        XG_LOST_FIRST
        XG_LOST_NO_DATA
        XG_LOST_TOO_EARLY
        XG_LOST_GRACE_UNREACHABLE
        XG_LOST_GRACE
        XG_LOST_EXPIRED

    struct xg_miss_state:
        xg_config config
        xg_lost_client client
        bint has_client
        bint has_entry
        u16 owner
        u16 lost
        u64 complete_ns
        u64 probed_ns
        u64 now

    int xg_failure_cause(u16 flags) noexcept
    int xg_explain_lost(xg_miss_state *state, const u8 *frame, const xg_packet *packet) noexcept
    int xg_explain_unowned(xg_miss_state *state, const u8 *frame, const xg_packet *packet) noexcept


cdef extern from "forward/forward.h" nogil:
    const xg_service *xg_forward_service_of(const xg_forwarder *forwarder,
                                            const xg_packet *packet) noexcept
    void xg_forward_key(const xg_packet *packet, u16 slot, u64 *words) noexcept


cdef extern from "table/session_growth.h" nogil:
    const xg_session_table *xg_session_table_latest(const xg_session_table *table) noexcept


cdef extern from "table/session_table.h" nogil:
    const xg_owner_state *xg_session_table_owners(const xg_session_table *table) noexcept
    u16 xg_session_table_lost_owner(const xg_session_table *table, const u64 *key) noexcept


cdef extern from *:
    """
    #define XG_NAME_STEP(name) #name,
    static const char *const xg_step_names[] = { XG_STEPS(XG_NAME_STEP) };
    """
    const char *const xg_step_names[]
    int XG_STEP_CODES


def step_names():
    """Returns the names of all possible explanation steps, as listed in csrc/forward/steps.h."""
    return tuple(xg_step_names[index].decode() for index in range(XG_STEP_CODES))


cdef u32 network16(u16 value) noexcept:
    return (value >> 8) | ((value & 0xFF) << 8)


cdef tuple parsed_fields(const xg_packet *packet):
    """Returns the addresses, ports, IP protocol and TCP flags of a parsed packet."""
    cdef Py_ssize_t first = 12 if packet.family == 4 else 0
    return (
        PyBytes_FromStringAndSize(<const char *>packet.source_be + first, 16 - first),
        network16(packet.source_port_be),
        PyBytes_FromStringAndSize(<const char *>packet.destination_be + first, 16 - first),
        network16(packet.destination_port_be),
        packet.protocol,
        packet.tcp_flags,
    )


def explain_steps(Forwarder forwarder not None, frame not None, kernel_knows=None):
    """Traces what `Forwarder.forward` would do with one frame, without changing any counter.

    Args:
        frame: the bytes starting at the Ethernet header.
        kernel_knows: whether this host's kernel has a socket for the session. Pass None to skip
            the socket lookup.

    Returns:
        A tuple of six items:

        * The name of the verdict.
        * The frame as it would leave.
        * (client, client port, VIP, port, IP protocol, TCP flags), or None if the packet cannot be
          parsed. The fields describe the inner packet of a tunnel packet, and the quoted session
          of an ICMP error.
        * The steps, each as (name, value, bound). csrc/forward/steps.h defines the meaning of the
          two numbers for each step.
        * The (16,) byte outer source address of a tunnel packet, or None.
        * The frame to use for the socket lookup: the input, or a tunnel packet's inner packet.
    """
    cdef xg_kernel_lookup answer = XG_KERNEL_NOT_QUERIED
    cdef xg_explanation found
    cdef xg_frame described
    cdef bytes given = bytes(frame)
    cdef _ExactBuffer block = exact_copy(given, 128)
    if kernel_knows is not None:
        answer = XG_KERNEL_HAS_SESSION if kernel_knows else XG_KERNEL_NO_SESSION
    block.describe(&described)
    forwarder._check_not_running()
    forwarder._forwarder.spare_frames = FRAMES_UNLIMITED
    xg_explain(&forwarder._forwarder, &described, answer, &found)
    return (
        xg_counter_names[described.result.verdict].name.decode(),
        bytes(frame) if described.result.fragments
        else <bytes>described.data[:described.len],
        parsed_fields(&found.packet) if found.has_packet else None,
        [
            (xg_step_names[found.steps[index].code].decode(), found.steps[index].value,
             found.steps[index].bound)
            for index in range(found.step_count)
        ],
        PyBytes_FromStringAndSize(<const char *>found.sender_be, 16) if found.is_tunnel else None,
        framed(given[found.packet.l3_offset:], found.packet.family)
        if found.is_tunnel and found.has_packet else given,
    )


cdef bytes framed(bytes packet, u8 family):
    """Prepends an Ethernet header with all-zero addresses to an IP packet."""
    return bytes(12) + (b"\x08\x00" if family == 4 else b"\x86\xdd") + packet


cdef u8 lost_flags(const xg_session_table *table, u16 owner) noexcept:
    if owner == XG_HOST_UNOWNED:
        return 0
    return xg_owner_load(&xg_session_table_owners(table)[owner]).flags


def failed_owner(SessionTable table not None, key not None):
    """Returns a lost session's owner and its `enum xg_reset_cause`, or None if it is not lost."""
    cdef u64 words[XG_KEY_WORDS_MAX]
    table._load_key(key, words)
    cdef u16 owner = xg_session_table_lost_owner(table._table, words)
    if owner == XG_HOST_UNOWNED:
        return None
    return owner, xg_failure_cause(lost_flags(table._table, owner))


HEARTBEAT_LIMIT_NS = XG_HEARTBEAT_LIMIT_NS

cdef dict LOST_RULES = {
    XG_LOST_POLICY_LAPSED: "policy_lapsed",
    XG_LOST_NEEDS_QUERY: "lost_needs_query",
    XG_LOST_RST: "lost_rst",
    XG_LOST_FIRST: "lost_first",
    XG_LOST_NO_DATA: "lost_no_data",
    XG_LOST_TOO_EARLY: "lost_too_early",
    XG_LOST_GRACE_UNREACHABLE: "grace_unreachable",
    XG_LOST_GRACE: "grace",
    XG_LOST_EXPIRED: "lost_expired",
}


def explain_miss(Forwarder forwarder not None, frame not None, read_client, *, config not None,
                 bint has_entry, u64 complete_ns, u64 probed_ns, u64 now):
    """Applies the XDP program's reset rules to a frame that the forwarder would flood as a miss.

    Args:
        read_client: is called with the IP version and the session's key, and returns the client's
            `struct xg_lost_client` or None.
        config: the bytes of `struct xg_config`, with the heartbeat.
        has_entry: whether the session table has a valid entry for the session.
        complete_ns, probed_ns: the values of the maps `complete_as_of` and `probed`.

    Returns:
        A tuple of two items:

        * For a lost session, its owner, the `enum xg_reset_cause` of the owner's failure, and the
          name of the `enum xg_lost_rule`. For any other session, None.
        * The `enum xg_reset_cause` for which the frame is passed if it is handled as an ordinary
          miss, or 0.

    Raises:
        ValueError: the frame is not a service's packet, or a struct has the wrong length.
    """
    cdef bytes given = bytes(frame)
    cdef _ExactBuffer block = exact_copy(given, 0)
    cdef const xg_service *service = NULL
    cdef const xg_session_table *table
    cdef u64 words[XG_KEY_WORDS_MAX]
    cdef xg_miss_state state
    cdef xg_packet packet
    memset(&packet, 0, sizeof(packet))
    memset(&state, 0, sizeof(state))
    if xg_parse_frame(block.content, block.content + len(given), &packet) == XG_PARSE_OK:
        service = xg_forward_service_of(&forwarder._forwarder, &packet)
    if service == NULL:
        raise ValueError("the frame is not a TCP or UDP packet to a service")
    copy_in(&state.config, sizeof(xg_config), "config", bytes(config))
    xg_forward_key(&packet, service.slot, words)
    client = read_client(packet.family, (<char *>words)[:8 if packet.family == 4 else 24])
    if client is not None:
        copy_in(&state.client, sizeof(xg_lost_client), "client", bytes(client))
    state.has_client, state.has_entry = client is not None, has_entry
    state.complete_ns, state.probed_ns = complete_ns, probed_ns
    state.now = max(now, state.client.flooded_ns)  # The record may be newer than `now`.
    table = forwarder._forwarder.table4 if packet.family == 4 else forwarder._forwarder.table6
    if table != NULL:
        table = xg_session_table_latest(table)
        state.owner = xg_session_table_lost_owner(table, words)
        state.lost = lost_flags(table, state.owner)
    lost = None
    if state.lost:
        rule = LOST_RULES[xg_explain_lost(&state, block.content, &packet)]
        lost = state.owner, xg_failure_cause(state.lost), rule
    return lost, xg_explain_unowned(&state, block.content, &packet)


def apply_template(template not None, frame not None, u8 mark=0):
    """Returns the frame with its Ethernet header replaced by a template's outer headers.

    Args:
        template: (128,) bytes, `struct xg_template`.
        frame: a TCP or UDP packet, starting at the Ethernet header.
        mark: the bits to set in the mark field of the shim header.

    Raises:
        ValueError: the frame cannot be parsed, or would exceed the template's MTU.
    """
    cdef bytes packed = content(template)
    cdef const xg_template *tmpl = <const xg_template *><const char *>packed
    cdef _ExactBuffer given = exact_copy(frame, 0), out
    cdef const u8 *end = given.content + given.length
    cdef xg_packet packet
    cdef u32 length, written, inner_sum
    need("template", len(packed), sizeof(xg_template))
    if xg_parse_frame(given.content, end, &packet) != XG_PARSE_OK:
        raise ValueError("the frame does not contain a valid TCP or UDP packet")
    length = xg_outer_ip_len(tmpl, &packet)
    if length > tmpl.mtu:
        raise ValueError(f"the outer packet has {length} bytes, but the path MTU is {tmpl.mtu}")
    inner_sum = xg_sum_for(tmpl, given.content + packet.l3_offset, end, &packet)
    out = exact_copy(b"", tmpl.len)
    written = xg_template_apply(out.start, out.start + tmpl.len, tmpl, &packet, mark, inner_sum)
    if not written:
        raise ValueError(f"the template is invalid: its headers cannot have {tmpl.len} bytes")
    cdef size_t inner_len = given.length - packet.l3_offset
    cdef bytes whole = PyBytes_FromStringAndSize(NULL, tmpl.len + inner_len)
    memcpy(PyBytes_AsString(whole), out.start, tmpl.len)
    memcpy(PyBytes_AsString(whole) + tmpl.len, given.content + packet.l3_offset, inner_len)
    return whole


def strip_template(bytes template not None, bytes frame not None):
    """Returns the packet behind a template's outer headers. This reverses `apply_template`.

    Raises:
        ValueError: the frame does not have these headers.
    """
    cdef const xg_template *tmpl = <const xg_template *><const char *>template
    cdef _ExactBuffer given = exact_copy(frame, 0)
    need("template", len(template), sizeof(xg_template))
    if not xg_template_matches(tmpl, given.content, given.length):
        raise ValueError(f"the headers {frame[:tmpl.len].hex()} do not match this template")
    return copy_out(given.content + tmpl.len, given.length - tmpl.len)
