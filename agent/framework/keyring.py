"""A file of shared keys that is read again when it changes."""

from agent.cluster.keys import read_file
from agent.runtime.tls.cert_reload import ReloadingFiles


class KeyringFile(ReloadingFiles):
    def __init__(self, setting: str, path: str) -> None:
        self._setting = setting
        super().__init__(path)

    def read(self) -> None:
        try:
            self.keys = read_file(self._paths[0])
        except (OSError, ValueError) as error:
            raise OSError(f"{self._setting}: {error}") from None
