"""Downloads a small document for a plugin."""

from typing import Final

import aiohttp

from agent.runtime.http_client import client_session
from agent.runtime.outbound_http import MeshConnector

TIMEOUT_S: Final = 5.0


async def download(url: str, bytes_max: int) -> bytes:
    """Raises OSError. Its message omits the URL, which may hold a secret."""
    try:
        async with (
            client_session(aiohttp.ClientTimeout(total=TIMEOUT_S), connector=MeshConnector()) as session,
            session.get(url, allow_redirects=False) as response,
        ):
            if response.status != 200:
                raise OSError(f"the server responded with status {response.status}")
            body = bytearray()
            async for piece in response.content.iter_any():
                body += piece
                if len(body) > bytes_max:
                    raise OSError(f"the response has more than {bytes_max} bytes")
            return bytes(body)
    except TimeoutError:
        raise OSError(f"no response within {TIMEOUT_S:g} s") from None
    except aiohttp.ClientConnectorError:
        raise
    except aiohttp.ClientError as error:
        raise OSError(f"the response is incomplete or malformed ({type(error).__name__})") from None
