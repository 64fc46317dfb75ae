"""The secrets of the cluster, which can be replaced while it runs."""

from __future__ import annotations

from coterie.config.settings import Config, ConfigError, SettingSource
from coterie.config.values import read_secrets


class Secrets:
    """The secrets of one node: it uses the first one, and accepts all of them from other nodes.

    Attributes:
        keys: always the same list, so that every part of the node uses renewed secrets immediately.
    """

    def __init__(self, config: Config):
        self.keys = [secret.encode() for secret in config.secret]
        is_from_file = config.origins["secret"] == SettingSource("file", str(config.secret_file))
        self._file = config.secret_file if is_from_file else None
        self._refused: ConfigError | None = None

    def renew(self) -> bool:
        """Read `secret_file` again; return whether it has changed.

        Raises:
            ConfigError: it cannot be used; the old secrets stay in use. The same error is raised only
                once.
        """
        if self._file is None:
            return False
        try:
            keys = [secret.encode() for secret in read_secrets(self._file)]
        except ValueError as error:
            refused = ConfigError([f'secret_file: "{self._file}" {error}'])
            is_new = self._refused is None or self._refused.problems != refused.problems
            self._refused = refused
            if is_new:
                raise refused from error
            return False
        self._refused = None
        has_changed = keys != self.keys
        self.keys[:] = keys
        return has_changed
