"""The handshake of a peer connection: both sides prove that they know the cluster's secret.

It does not access the network, the clock or random numbers. No received value is trusted, and no
CBOR is decoded, before the other side has proved that it knows the secret.

    dialler                                listener
      HELLO      version, nonce      ->
                                     <-    CHALLENGE  version, nonce
      PROOF      hello, target, MAC  ->               (checks everything, remembers the identity)
                                     <-    WELCOME    hello, MAC
      (checks everything)

The dialler proves itself first, so an unknown client learns neither a name nor a MAC. Every MAC
covers all previous bytes, so messages cannot be removed, reordered or replayed. The two roles use
different labels, so messages cannot be reflected. Each side may send REFUSED with a reason at any
point. After a valid PROOF, it also has a hello and a MAC: the dialler may have to learn that it was
removed, that its data folder is an old copy, or that a cluster exists.

Each direction has its own key, derived from the secret, both nonces and the whole exchange. The
connection is authenticated, but not encrypted; use certificates (TLS) for encryption.

Source: HKDF (RFC 5869) for the shape of the derivation; HMAC-SHA-256 throughout.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import NoReturn, TypeVar

import msgspec

from coterie.peers.admission import DIVERGED, Admission, PeerHello, PeerRefusal, Reason
from coterie.version import FORMAT

T = TypeVar("T")

NONCE_BYTES = 32
HANDSHAKE_BYTES_MAX = 4096
"""Limit of the bytes that a side may send before it is authenticated."""

# The ten bytes of a head and the version after it in HELLO are the same in all versions.
_MAGIC = b"coterie"
_HEAD = struct.Struct(">7sBH")
_VERSION_AND_NONCE = struct.Struct(f">H{NONCE_BYTES}s")
_MAC_BYTES = 32

_HELLO, _CHALLENGE, _PROOF, _WELCOME, _REFUSED = range(1, 6)
_NAMES = {1: "HELLO", 2: "CHALLENGE", 3: "PROOF", 4: "WELCOME", 5: "REFUSED"}


class HandshakeRefused(Exception):
    """The handshake failed, and the connection must be closed.

    Attributes:
        reason: the kind of refusal.
        peer: authenticated name of the other side; None if it is not authenticated.
        final_bytes: bytes to send before closing; may be empty.
    """

    def __init__(self, reason: Reason, detail: str, *, peer: str | None, final_bytes: bytes = b""):
        super().__init__(detail)
        self.reason = reason
        self.peer = peer
        self.final_bytes = final_bytes


@dataclass(frozen=True, slots=True)
class PeerSession:
    """The result of a handshake: the hellos of the authenticated peer and of this node, and the key of each
    direction.
    """

    hello: PeerHello
    own: PeerHello
    send_key: bytes = field(repr=False)
    receive_key: bytes = field(repr=False)

    @property
    def peer(self) -> str:
        """The name of the peer."""
        return self.hello.node


class _Proof(msgspec.Struct, frozen=True):
    """The hello of the dialler, and the name of the node that it wants to reach."""

    hello: PeerHello
    target: str


class _Side:
    """The common part of both sides: splitting the stream into messages, and the transcript."""

    def __init__(self, admission: Admission, nonce: bytes):
        if len(nonce) != NONCE_BYTES:
            raise ValueError(f"a nonce has {NONCE_BYTES} bytes, not {len(nonce)}")
        self.session: PeerSession | None = None
        """Set when the handshake is complete."""
        self.rest = b""
        """Bytes received after the handshake."""
        self._admission = admission
        self._nonce = nonce
        self._buffer = b""
        self._received = 0
        self._transcript = b""
        self._peer: str | None = None
        self._expected = 0
        self._prk = b""

    def receive(self, data: bytes) -> bytes:
        """Process bytes from the other side.

        Must not be called after the handshake is complete or has failed.

        Returns:
            bytes to send; often empty.

        Raises:
            HandshakeRefused: send its `final_bytes` and close the connection.
        """
        self._buffer += data
        answers = []
        while self.session is None:
            message = self._next_message()
            if message is None:
                break
            answers.append(self._take(*message))
        if self.session is not None:
            self.rest, self._buffer = self._buffer, b""
        return b"".join(answers)

    def _take(self, kind: int, body: bytes, whole: bytes) -> bytes:
        raise NotImplementedError

    def _next_message(self) -> tuple[int, bytes, bytes] | None:
        buffer = self._buffer
        # Detect other protocols from the first byte, without waiting for a complete head.
        if not _MAGIC.startswith(buffer[: len(_MAGIC)]):
            self._refuse(Reason.MALFORMED, "it does not use the peer protocol", silent=True)
        if len(buffer) < _HEAD.size:
            return None
        _, kind, size = _HEAD.unpack_from(buffer)
        end = _HEAD.size + size
        if self._received + end > HANDSHAKE_BYTES_MAX:
            self._refuse(Reason.MALFORMED, f"more than {HANDSHAKE_BYTES_MAX} bytes of handshake")
        if kind not in (self._expected, _REFUSED):
            self._refuse(
                Reason.MALFORMED,
                f"received {_NAMES.get(kind, kind)} instead of {_NAMES[self._expected]}",
            )
        if len(buffer) < end:
            return None
        self._received += end
        self._buffer = buffer[end:]
        body = buffer[_HEAD.size : end]
        if kind == _REFUSED:
            self._refused(body)
        return kind, body, buffer[:end]

    def _decode(self, data: bytes, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(data, type=kind)
        except msgspec.MsgspecError as error:
            self._refuse(Reason.MALFORMED, f"fields that cannot be decoded: {error}")

    def _refused(self, body: bytes) -> NoReturn:
        try:
            reason = Reason(body[0])
        except (IndexError, ValueError):
            self._refuse(Reason.MALFORMED, "refused for an unknown reason", silent=True)
        self._on_refused(reason, body[1:])
        raise HandshakeRefused(
            reason, f"refused by the other side: {_DESCRIPTIONS[reason]}", peer=self._peer
        )

    def _on_refused(self, reason: Reason, proof: bytes) -> None:
        """The other side has refused this node."""

    def _proof_of_refusal(self, reason: Reason) -> bytes:
        """Return the bytes that follow the reason in REFUSED."""
        return b""

    def _refuse(self, reason: Reason, detail: str, *, silent: bool = False) -> NoReturn:
        # A dialler that has received WELCOME is connected: only frames may follow.
        silent = silent or self._expected == _WELCOME
        body = bytes((reason,)) + self._proof_of_refusal(reason)
        final_bytes = b"" if silent else _message(_REFUSED, body)
        raise HandshakeRefused(reason, detail, peer=self._peer, final_bytes=final_bytes)

    def _unpack_nonce(self, body: bytes) -> bytes:
        # The version comes first, because the rest depends on it.
        if len(body) < 2:
            self._refuse(Reason.MALFORMED, "no protocol version")
        version = int.from_bytes(body[:2], "big")
        if version != FORMAT:
            self._refuse(
                Reason.VERSION,
                f"it uses version {version} of the peer protocol, this node version {FORMAT}",
            )
        if len(body) != _VERSION_AND_NONCE.size:
            self._refuse(Reason.MALFORMED, f"a nonce of {len(body)} bytes")
        nonce: bytes = _VERSION_AND_NONCE.unpack(body)[1]
        return nonce

    def _admit(self, peer: PeerHello, own: PeerHello | None = None) -> None:
        refusal = self._admission.admit(peer, own)
        if refusal is not None:
            self._refuse(refusal.reason, refusal.detail)


class Dialler(_Side):
    """The side that opens the connection; it accepts only `target`."""

    def __init__(self, admission: Admission, target: str, nonce: bytes):
        super().__init__(admission, nonce)
        self._target = target
        self._expected = _CHALLENGE

    @property
    def has_proved(self) -> bool:
        """Whether it has sent its proof."""
        return self._expected == _WELCOME

    def hello(self) -> bytes:
        """Return the first bytes to send on a new connection."""
        self._transcript = _message(_HELLO, _VERSION_AND_NONCE.pack(FORMAT, self._nonce))
        return self._transcript

    def _take(self, kind: int, body: bytes, whole: bytes) -> bytes:
        if kind == _CHALLENGE:
            return self._prove(body, whole)
        self._enter(body, whole)
        return b""

    def _prove(self, body: bytes, whole: bytes) -> bytes:
        self._prk = _extract(self._nonce + self._unpack_nonce(body), self._admission.secrets[0])
        self._transcript += whole
        self._own = self._admission.hello(self._target)
        fields = msgspec.json.encode(_Proof(self._own, self._target))
        mac = _mac(self._prk, b"coterie dialler", self._transcript + fields)
        proof = _message(_PROOF, mac + fields)
        self._transcript += proof
        self._expected = _WELCOME
        return proof

    def _on_refused(self, reason: Reason, proof: bytes) -> None:
        mac, fields = proof[:_MAC_BYTES], proof[_MAC_BYTES:]
        expected = _mac(self._prk, b"coterie refusal %d" % reason, self._transcript + fields)
        is_proven = self._expected == _WELCOME and hmac.compare_digest(mac, expected)
        hello = self._decode(fields, PeerHello) if is_proven else None
        if hello is not None:
            self._admission.meet(hello)
        refusal = PeerRefusal(reason, _DESCRIPTIONS[reason], is_proven)
        self._admission.note_refusal(self._target, refusal, hello)

    def _enter(self, body: bytes, whole: bytes) -> None:
        mac, fields = body[:_MAC_BYTES], body[_MAC_BYTES:]
        if not hmac.compare_digest(
            mac, _mac(self._prk, b"coterie listener", self._transcript + fields)
        ):
            self._refuse(Reason.SECRET, _STRANGER)
        hello = self._decode(fields, PeerHello)
        self._peer = hello.node
        self._admission.meet(hello)
        if hello.node != self._target:
            self._refuse(Reason.WRONG_NODE, f"connected to {hello.node} instead of {self._target}")
        self._admit(hello, self._own)
        self._admission.refused_by.pop(self._target, None)
        forth, back = _keys(self._prk, self._transcript + whole)
        self.session = PeerSession(hello, self._own, send_key=forth, receive_key=back)


class Listener(_Side):
    """The side that accepts the connection; it learns the peer's name only from the proof.

    Attributes:
        certified: the names in the peer's certificate; None without TLS.
        folder: identity of the peer's data folder; empty for a probe, and None before the proof.
    """

    def __init__(self, admission: Admission, nonce: bytes):
        super().__init__(admission, nonce)
        self._expected = _HELLO
        self._nonces = b""
        self.certified: Collection[str] | None = None
        self.folder: str | None = None

    def receive(self, data: bytes) -> bytes:
        """See `_Side.receive`. The dialler waits for WELCOME, so no bytes may follow its proof."""
        answer = super().receive(data)
        if self.rest:
            self.session = None
            self._refuse(Reason.MALFORMED, "received bytes before the handshake was complete")
        return answer

    def _take(self, kind: int, body: bytes, whole: bytes) -> bytes:
        if kind == _HELLO:
            self._transcript += whole
            return self._challenge(body)
        return self._welcome(body, whole)

    def _challenge(self, body: bytes) -> bytes:
        self._nonces = self._unpack_nonce(body) + self._nonce
        challenge = _message(_CHALLENGE, _VERSION_AND_NONCE.pack(FORMAT, self._nonce))
        self._transcript += challenge
        self._expected = _PROOF
        return challenge

    def _welcome(self, body: bytes, whole: bytes) -> bytes:
        admission = self._admission
        self._prk = prk = self._check_proof(body)
        self._transcript += whole
        proof = self._decode(body[_MAC_BYTES:], _Proof)
        hello, target = proof.hello, proof.target
        self._peer, self.folder = hello.node, hello.identity
        admission.meet(hello)
        if hello.node == admission.node:
            self._refuse(Reason.ITSELF, f"{hello.node} has the same name as this node")
        if self.certified is not None and hello.node not in self.certified:
            names = ", ".join(self.certified) or "no DNS name"
            self._refuse(Reason.CERTIFICATE, f"{hello.node} has a certificate for {names}")
        if target != admission.node:
            self._refuse(
                Reason.WRONG_NODE,
                f"{hello.node} wanted to connect to {target}, but this is {admission.node}",
            )
        self._admit(hello)
        own = admission.hello(hello.node)
        fields = msgspec.json.encode(own)
        welcome = _message(
            _WELCOME, _mac(prk, b"coterie listener", self._transcript + fields) + fields
        )
        forth, back = _keys(prk, self._transcript + welcome)
        self.session = PeerSession(hello, own, send_key=back, receive_key=forth)
        return welcome

    def _proof_of_refusal(self, reason: Reason) -> bytes:
        if self._peer is None:
            return b""
        fields = msgspec.json.encode(self._admission.hello(self._peer, self.folder or ""))
        return _mac(self._prk, b"coterie refusal %d" % reason, self._transcript + fields) + fields

    def _check_proof(self, body: bytes) -> bytes:
        """Return the key of the secret that the dialler has used."""
        mac, transcript = body[:_MAC_BYTES], self._transcript + body[_MAC_BYTES:]
        for secret in tuple(self._admission.secrets):
            prk = _extract(self._nonces, secret)
            if hmac.compare_digest(mac, _mac(prk, b"coterie dialler", transcript)):
                break
        else:
            self._refuse(Reason.SECRET, _STRANGER)
        return prk


_STRANGER = "it does not know the secret of this cluster"

# Descriptions for the node that was refused.
_DESCRIPTIONS = {
    Reason.MALFORMED: "it could not read the handshake",
    Reason.VERSION: "it uses another version of the peer protocol",
    Reason.SECRET: "it has another cluster secret",
    Reason.CLUSTER: "it belongs to another cluster",
    Reason.WRONG_NODE: "it is another node than expected (is this the address of another peer?)",
    Reason.CERTIFICATE: "the certificate of this node is not valid for its name",
    Reason.ITSELF: "it has the same name as this node",
    Reason.REMOVED: (
        "this node was removed from the cluster; to add it again, use an empty data folder and run "
        "coterie members add"
    ),
    Reason.IDENTITY: (
        "this node has lost its data: run coterie members replace, and never put back a copy of the "
        "folder; if most nodes have lost their data, run coterie recover"
    ),
    Reason.START: (
        "it knows that this node has acknowledged more: the data folder is an old copy; use an empty "
        "one and run coterie members replace"
    ),
    Reason.DIVERGED: f"it {DIVERGED}",
    Reason.LEVEL: "the cluster uses features that this version does not know; upgrade this node",
}


def _message(kind: int, body: bytes) -> bytes:
    return _HEAD.pack(_MAGIC, kind, len(body)) + body


def _extract(nonces: bytes, secret: bytes) -> bytes:
    return hmac.digest(nonces, secret, "sha256")


def _mac(prk: bytes, label: bytes, transcript: bytes) -> bytes:
    return hmac.digest(prk, label + b"\0" + transcript, "sha256")


def _keys(prk: bytes, transcript: bytes) -> tuple[bytes, bytes]:
    """Return the key from dialler to listener, and the key from listener to dialler."""
    digest = hashlib.sha256(transcript).digest()
    forth = hmac.digest(prk, b"coterie frames forth\0" + digest, "sha256")
    back = hmac.digest(prk, b"coterie frames back\0" + digest, "sha256")
    return forth, back
