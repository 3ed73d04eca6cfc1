"""The gateway's key file."""

from agent.cluster.keys import read_file
from agent.runtime.transport.cert_reload import ReloadingFiles


class KeyringFile(ReloadingFiles):
    def read(self) -> None:
        try:
            self.keys = read_file(self._paths[0])
        except (OSError, ValueError) as error:
            raise OSError(f"network.keyring_file: {error}") from None
