"""Reads what a server first answers to a device."""

import asyncio
from collections.abc import Sequence

from umbel.client.protocol.messages import TRAINING_FEATURES, hello
from umbel.wire.credentials import Credentials
from umbel.wire.registry import transport_for
from umbel.wire.transport import TransportError

from .deployment import PATIENCE, SERVER_NAME, Deployment


async def first_answer(
    server: Deployment, credentials: Credentials, features: Sequence[str] = TRAINING_FEATURES
) -> str:
    """Says Hello and returns the kind of the server's first message.

    grpcio loses a refusal that arrives before Hello is sent. Like a client, this then opens another session.
    """
    connection = await transport_for(server.url).connect(server.url, credentials, SERVER_NAME)
    try:
        async with asyncio.timeout(PATIENCE):
            while True:
                session = await connection.session()
                try:
                    await session.send(hello(features))
                    return str((await anext(aiter(session))).WhichOneof("kind"))
                except TransportError as error:
                    if "Internal error from Core" not in str(error):
                        raise
                finally:
                    await session.close()
    finally:
        await connection.close()
