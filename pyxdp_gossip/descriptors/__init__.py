# SPDX-License-Identifier: BSD-2-Clause
"""Manages this process's file descriptors, and the folders of its files.

* `atomic_file.py` replaces a file atomically.
* `closing.py` closes an object at the end of `with`, and in a forked child.
* `closer.py` closes AF_XDP sockets outside the caller's thread.
* `folders.py` creates a folder independently of the umask.
* `limit.py` raises the limit on open files.
"""
