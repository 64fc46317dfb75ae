"""Write JSON values as block YAML."""

from __future__ import annotations

import math
import re

import yaml

# PyYAML quotes only what YAML 1.1 would misread. Parsers of YAML 1.2 also read `12e3` as a number.
_PLAIN = re.compile(r"(?![yn]\Z)[a-z][a-z0-9_./@ -]*", re.IGNORECASE | re.ASCII)


class _Dumper(yaml.SafeDumper):
    def ignore_aliases(self, data: object) -> bool:
        return True


def _text(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    return dumper.represent_scalar(
        "tag:yaml.org,2002:str", text, None if _PLAIN.fullmatch(text) else '"'
    )


_Dumper.add_representer(str, _text)


def emit(value: object) -> str:
    """Return a JSON value as a YAML document without a final newline."""
    text = yaml.dump(value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=math.inf)
    return text.removesuffix("\n...\n").removesuffix("\n")
