"""What the event loop's exception handler logs, with uvloop and real sockets."""

import asyncio
import gc
import socket
import ssl

import uvloop

from agent.app import loop_errors


async def cancel_a_handshake_with_a_closed_peer(iterations: int) -> None:
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        server, _ = listener.accept()
    with client, server:
        server.shutdown(socket.SHUT_WR)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        connecting = loop.create_task(loop.create_connection(asyncio.Protocol, sock=client, ssl=context, server_hostname="peer"))
        for _ in range(iterations):
            await asyncio.sleep(0)
        connecting.cancel()
        await asyncio.gather(connecting, return_exceptions=True)


def cancel_handshakes_at_every_step(handler) -> None:
    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(handler)
        for iterations in range(1, 6):
            await cancel_a_handshake_with_a_closed_peer(iterations)

    uvloop.run(main())
    gc.collect()  # a future reports its exception when it is collected


def test_a_cancelled_handshake_logs_nothing(caplog) -> None:
    cancel_handshakes_at_every_step(handler=None)
    assert "Future exception was never retrieved" in caplog.text, "uvloop no longer needs the handler"
    assert loop_errors.UVLOOP_TLS_FILE in caplog.text, "uvloop has renamed the file that the handler looks for"
    caplog.clear()

    cancel_handshakes_at_every_step(handler=loop_errors.report)
    assert loop_errors.UVLOOP_TLS_FILE not in caplog.text


def test_a_task_that_dies_of_a_connection_error_is_logged(caplog) -> None:
    async def fail() -> None:
        raise ConnectionResetError("the task did not handle this")

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(loop_errors.report)
        await asyncio.wait([loop.create_task(fail())])

    uvloop.run(main())
    gc.collect()
    assert "the task did not handle this" in caplog.text
