# SPDX-License-Identifier: BSD-2-Clause
"""Tests which certificates of an API server the agent accepts, and which token it sends."""

from __future__ import annotations

import asyncio
import re
import ssl
import subprocess
from contextlib import asynccontextmanager
from functools import partial

import pytest
from lightkube import KubeConfig
from lightkube.resources.core_v1 import Node

from pyxdp_gossip.agent.kubernetes.mirror import API_ERRORS, connect

# No CA has the extension keyUsage.
CERTIFICATES = """
new() {
    name=$1; shift
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 \\
        -subj /CN=$name -keyout $name.key -out $name.crt "$@"
}
new root; new other; new intermediate -CA root.crt -CAkey root.key
new api -CA $1.crt -CAkey $1.key -addext subjectAltName=IP:$3 -addext basicConstraints=CA:FALSE
cp $2.crt ca.crt; echo first > token; echo default > namespace
"""


def context_of_python_3_13(*, cafile):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cafile)
    context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


@asynccontextmanager
async def connected(folder, monkeypatch, case, tokens):
    """Yields a pod's client of a server that accepts every token, and appends it to `tokens`."""

    async def reply(reader, writer):
        tokens.extend(re.findall(r"Bearer (.*)\r", (await reader.readuntil(b"\r\n\r\n")).decode()))
        writer.write(b'HTTP/1.0 200 OK\r\n\r\n{"metadata": {}, "items": []}')
        writer.close()

    subprocess.run(["sh", "-ec", CERTIFICATES, "sh", *case], cwd=folder, check=True)
    account = partial(KubeConfig.from_service_account, folder)
    monkeypatch.setattr(KubeConfig, "from_service_account", account)
    monkeypatch.setattr(ssl, "create_default_context", context_of_python_3_13)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "api.crt", folder / "api.key")
    async with await asyncio.start_server(reply, "127.0.0.1", 0, ssl=tls) as server:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.sockets[0].getsockname()[1]))
        async with connect() as client:
            yield client


@pytest.mark.parametrize(
    ("case", "result"),
    [
        (("root", "root", "127.0.0.1"), "0 nodes"),
        (("intermediate", "intermediate", "127.0.0.1"), "0 nodes"),
        (("other", "root", "127.0.0.1"), "CERTIFICATE_VERIFY_FAILED"),
        (("root", "root", "192.0.2.1"), "mismatch"),
    ],
)
def test_api_server_needs_its_ca_and_name_but_no_key_usage(tmp_path, monkeypatch, case, result):
    """A case names the issuer, the trusted CA, and the address in the certificate."""

    async def list_nodes():
        async with connected(tmp_path, monkeypatch, case, []) as client:
            try:
                return f"{len([node async for node in client.list(Node)])} nodes"
            except API_ERRORS as error:
                return str(error)

    assert result in asyncio.run(list_nodes())


def test_rotated_token_is_sent_although_the_old_one_is_accepted(tmp_path, monkeypatch):
    tokens = []

    async def rotate():
        async with connected(
            tmp_path, monkeypatch, ("root", "root", "127.0.0.1"), tokens
        ) as client:
            await client.get(Node, "edge")
            (tmp_path / "token").write_text("second\n")
            await client.get(Node, "edge")

    asyncio.run(rotate())
    assert tokens == ["first", "second"]
