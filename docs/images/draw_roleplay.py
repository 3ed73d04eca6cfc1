"""Draws `docs/images/roleplay.png`: the role-play demo's two regions during a partition.

    python docs/images/draw_roleplay.py docs/images/roleplay.png

Needs Chromium.
"""

import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.harness.process.browser import Browser
from tests.harness.roleplay import click, roleplay_demo, say

with roleplay_demo() as url, Browser() as tab:
    tab.resize(1280, 800)
    tab.open(url)
    tab.shows("main", "region eu", "region us")
    eu, us = tab.evaluate("[...document.links].map(link => link.href)")
    for region in (us, eu):
        tab.open(region)
        click(tab, "Enter")
        tab.shows("#status", "connected to")
    say(tab, "Is it true about the dragon?", "Lower your voice")
    click(tab, "Regenerate")
    tab.shows("#story", "2/2")
    click(tab, "Buy for 6")
    tab.open(us)
    tab.shows("#story", "None came back")
    tab.open(url)
    click(tab, "Cut the link")
    tab.shows("#switch", "Heal")
    for region, line, reply in ((eu, "I bring gold.", "my attention"), (us, "Shall I sing a song?", "Sing, Bard")):
        tab.open(region)
        tab.shows("#status", "cut off")
        say(tab, line, reply)
    tab.open(url)
    tab.screenshot(height=700)
    time.sleep(20)  # the frames have other origins, so their text cannot be awaited
    Path(sys.argv[1]).write_bytes(tab.screenshot(height=700))
