"""The blocking SDK is generated from the asynchronous one."""

import shutil
import subprocess
import sys

import pytest

from sdk.generate.blocking import SDK, UnsupportedError, generate

SHOP = '''
import asyncio
import threading
from collections.abc import AsyncIterator

LIMIT = 3


class Cart:
    def __init__(self, owner: str) -> None:
        self.owner = owner

    async def total(self, *prices: int, tax: int = LIMIT) -> int:
        """Use `await cart.total()`."""
        await asyncio.sleep(0)
        return sum(prices) + tax

    def thread(self) -> str:
        return threading.current_thread().name


class Shop:
    async def find(self, owner: str) -> "Cart | None":
        return Cart(owner) if owner else None

    async def carts(self, like: Cart) -> AsyncIterator[Cart]:
        assert type(like) is Cart
        yield Cart(like.owner + "!")
'''
PROGRAM = """
from pilotfish import Sidecar

with Sidecar() as sidecar:
    cart = sidecar.shop().find("ann")
    print(cart.total(1, 2), cart.thread(), sidecar.shop().find(""), cart.total.__doc__)
    print([(other.owner, other.total(tax=1)) for other in sidecar.shop().carts(cart)])
"""


def sdk_with(tmp_path, shop):
    directory = shutil.copytree(SDK, tmp_path / "pilotfish")
    (directory / "shop.py").write_text(shop)
    with (directory / "aio.py").open("a") as aio:
        aio.write("\n    def shop(self) -> 'Shop':\n        return Shop()\n\n\nfrom pilotfish.shop import Shop\n")
    return directory


def test_generated_modules_are_up_to_date():
    for name, text in generate().items():
        assert (SDK / name).read_text() == text, "run `python -m sdk.generate.blocking`"


def test_new_classes_need_no_blocking_code(tmp_path):
    directory = sdk_with(tmp_path, SHOP)
    for name, text in generate(directory).items():
        (directory / name).write_text(text)
    output = subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert output.splitlines() == ["6 pilotfish-client None Use `cart.total()`.", "[('ann!', 1)]"]


def test_asynchronous_callback_is_reported(tmp_path):
    shop = SHOP + "\n    async def each(self, visit: 'Callable[[], Awaitable[None]]') -> None: ...\n"
    with pytest.raises(UnsupportedError, match=r"Shop\.each: .*sync_base\.py"):
        generate(sdk_with(tmp_path, shop))
