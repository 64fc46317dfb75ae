"""Refuse requests that pages of other web sites make with the browser of a user.

A browser may reach a node that the author of a page cannot reach, for example on its own machine. Any page
can send simple requests to any address. It can also read the responses if the name of its own host
resolves to the address of the node (DNS rebinding).

Sources: the Fetch standard; Fetch Metadata Request Headers; what Chromium 156 sends. To a host name without
TLS, it sends neither Sec-Fetch-Site nor, with GET, an Origin, but always Accept-Language. Scripts cannot
remove these headers.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Container
from urllib.parse import urlsplit

from coterie.net.http import RequestHead


def refusal(head: RequestHead, hosts: Container[str], *, reads_are_safe: bool = True) -> str | None:
    """Return why a request is refused, or None if it is allowed.

    Args:
        hosts: names of this node with a dot, in lower case. IP addresses and names without a dot are always
            allowed, because no web site has them.
        reads_are_safe: GET and HEAD have no effect.
    """
    fields = head.fields
    site, origin = fields.get(b"sec-fetch-site"), fields.get(b"origin")
    # Node.js sends Accept-Language too, but Sec-Fetch-Mode without Sec-Fetch-Site.
    has_language = b"accept-language" in fields and b"sec-fetch-mode" not in fields
    if site is None and origin is None and not has_language:
        return None
    host = head.field(b"host") or ""
    if not _is_known(host, hosts):
        return f'Host: "{host[:80]}" is not a known name of this node; add it to allowed_hosts'
    is_read = reads_are_safe and head.method in {"GET", "HEAD"}
    if site is not None:
        # A link to this node is allowed: the other page cannot read the response.
        is_link = is_read and fields.get(b"sec-fetch-mode") == b"navigate"
        is_allowed = is_link or site in {b"same-origin", b"none"}
    elif origin is not None:
        is_allowed = origin.partition(b"://")[2] == fields.get(b"host")
    else:
        is_allowed = is_read
    if is_allowed:
        return None
    return (
        "Origin: pages of other web sites cannot use this node; send the request from a server, or through a "
        "proxy that keeps the header Host"
    )


def _is_known(host: str, hosts: Container[str]) -> bool:
    try:
        name = urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return False
    if "." not in name or name.endswith(".localhost") or name in hosts:
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
