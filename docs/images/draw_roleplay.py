"""Draws `docs/images/roleplay.png`: one chat of the role-play example, on a laptop and on a phone in dark mode.

    python docs/images/draw_roleplay.py docs/images/roleplay.png

Needs Chromium, and looks best with the font Inter. The replies come from the example's script.
"""

import base64
import json
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.harness.process.browser import Browser
from tests.harness.roleplay import click, enter, say, settle, single_tavern, use_touch_screen

FRAMES = """
<style>
  body { display: flex; align-items: center; justify-content: center; gap: 28px; height: 100vh; margin: 0; background: #e9dfd3; }
  img { border-radius: 14px; box-shadow: 0 6px 24px #0003; }
  img + img { border: 8px solid #000; border-radius: 32px; }
</style>
"""


def play(tab: Browser) -> None:
    click(tab, "Minstrel", "#characters")
    tab.shows("#story", "three verses")
    say(tab, "Shall I sing a song?", "supper is free")
    click(tab, "A private word")
    say(tab, "My sister Liv guards the north gate.", "Tell me more")
    click(tab, "Innkeeper", "#characters")
    tab.shows("#story", "out of the rain")
    say(tab, "Is it true about the dragon?", "Lower your voice")
    say(tab, "Do you remember where my sister is?", "north gate")
    click(tab, "Regenerate")
    tab.shows("#story article:last-child", "2/2", "north gate")
    settle(tab)
    tab.shows("#chats", "north gate.\nMy sister")


def draw(tab: Browser) -> bytes:
    tab.evaluate("document.activeElement.blur()")
    laptop = tab.screenshot(900, 700)
    use_touch_screen(tab)
    phone = tab.screenshot(370, 684, dark=True)
    images = "".join(f'<img src="data:image/png;base64,{base64.b64encode(png).decode()}">' for png in (laptop, phone))
    with Browser() as canvas:
        canvas.evaluate(f"document.body.innerHTML = {json.dumps(FRAMES + images)}")
        canvas.evaluate("Promise.all([...document.images].map(image => image.decode()))")
        return canvas.screenshot(1370, 756)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, single_tavern(folder) as url, Browser() as browser:
        enter(browser, url, "Ranger")
        play(browser)
        Path(sys.argv[1]).write_bytes(draw(browser))
