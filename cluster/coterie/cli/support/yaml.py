"""Write JSON values as block YAML."""

from __future__ import annotations

import json
import math
import re

import yaml

from coterie.cli.support import exact_json

# PyYAML quotes only what YAML 1.1 would misread. Parsers of YAML 1.2 also read `12e3` as a number.
_PLAIN = re.compile(r"(?![yn]\Z)[a-z][a-z0-9_./@ -]*", re.IGNORECASE | re.ASCII)


class _Dumper(yaml.SafeDumper):
    """Has its own representers."""


def _text(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    return dumper.represent_scalar(
        "tag:yaml.org,2002:str", text, None if _PLAIN.fullmatch(text) else '"'
    )


_Dumper.add_representer(str, _text)


def emit(value: object) -> str:
    """Return a JSON value as a YAML document without a final newline."""
    # PyYAML refuses subclasses of dict, and writes aliases for objects that occur twice.
    plain = json.loads(exact_json.dumps(value))
    text = yaml.dump(plain, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=math.inf)
    return text.removesuffix("\n...\n").removesuffix("\n")
