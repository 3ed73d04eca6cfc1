"""The applications that store their data in documents. Every replica needs all of them, since it holds and erases their data.

Their layouts and watchers are in `routing`.
"""

from typing import Final

from agent.roleplay.chat.graph_items import GraphItemExtension
from agent.roleplay.chat.migrations.extension import MigratingExtension
from agent.roleplay.rooms.storage.extension import RoomExtension
from agent.roleplay.scenes.extension import SceneExtension

EXTENSIONS: Final = (MigratingExtension(), RoomExtension(), SceneExtension(), GraphItemExtension())
