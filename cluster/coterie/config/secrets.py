"""The secrets of the cluster, which can be replaced while it runs."""

from __future__ import annotations

from coterie.config.settings import Config, ConfigError, SettingSource
from coterie.config.values import read_secrets


class Secrets:
    """The secrets of one node: it uses the first one, and accepts all of them from other nodes.

    Attributes:
        keys: always the same list, so that every part of the node uses renewed secrets immediately.
            Another thread changes it, so iterate over a copy.
    """

    def __init__(self, config: Config):
        self.keys = [secret.encode() for secret in config.secret]
        is_from_file = config.origins["secret"] == SettingSource("file", str(config.secret_file))
        self._file = config.secret_file if is_from_file else None

    def renew(self) -> bool:
        """Read `secret_file` again; return whether it has changed.

        Raises:
            ConfigError: it cannot be used; the old secrets stay in use.
        """
        if self._file is None:
            return False
        try:
            keys = [secret.encode() for secret in read_secrets(self._file)]
        except ValueError as error:
            raise ConfigError([f'secret_file: "{self._file}" {error}']) from error
        has_changed = keys != self.keys
        self.keys[:] = keys
        return has_changed
