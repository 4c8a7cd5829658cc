# SPDX-License-Identifier: BSD-2-Clause
"""Provides HTTP/3 servers and long-lived clients for a box, using the optional package aioquic.

The entry points are `start_servers` and `Http3Crowd` in `crowd.py`. They start the server processes
(`server.py`) and the client process (`__main__.py`), whose connections are in `connection.py`.
"""
