# SPDX-License-Identifier: BSD-2-Clause
"""Names, formats and writes the agent's log.

`log_of()` is the entry point. It wraps a `logging` or structlog logger, so that the agent can log
an event name with key-value pairs. The `run` command writes its own log, from a thread.
"""
