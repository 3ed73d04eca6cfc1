"""What the document store must know of scenes, also on an agent that serves none: whose they are."""

from typing import Final

from agent.documents.interface.routes import Extension
from agent.documents.keys import DocumentKey

COLLECTION: Final = "scene-events"


class SceneExtension(Extension):
    collections = frozenset({COLLECTION})

    def owns(self, subject: str, key: DocumentKey) -> bool:
        """A scene `USER/…` is that user's. One with just a number for a name may be anybody's."""
        name, _, _ = key.id.rpartition("/@")
        return key.collection == COLLECTION and name.startswith(f"{subject}/")
