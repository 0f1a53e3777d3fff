"""Signs payloads, so that a user with write access to the store cannot make workers run forged jobs."""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import Sequence

import itsdangerous

from ..errors import ConfigurationError, MalformedEnvelope

# Distinguishes these signatures from others that the app creates with the same secret key.
ENVELOPE_SALT = b"flask_jobs.envelope"

_SIGNATURE_LENGTH = 43  # SHA-256 in base64 without padding

SAME_KEY_ADVICE = (
    "Every process needs the same SECRET_KEY, so it cannot be generated at startup. If you have replaced it, add the "
    "old key to SECRET_KEY_FALLBACKS."
)

Key = str | bytes


class Signer:
    """Signs with HMAC-SHA256 and the secret key. Signatures made with a fallback key are also accepted.

    For speed, the constructor derives the keys and prepares an HMAC object for each, which is copied per signature.
    """

    def __init__(self, secret_key: Key, fallbacks: Sequence[Key] = (), *, salt: bytes = ENVELOPE_SALT) -> None:
        keys = [_derive_key(key, salt) for key in (secret_key, *fallbacks)]
        self._hmacs = [hmac.new(key, digestmod=hashlib.sha256) for key in keys]

    def sign(self, text: str) -> str:
        """Return the text with its signature, as ``<text>.<signature>``. The text must be ASCII."""
        return f"{text}.{_signature(self._hmacs[0], text)}"

    def verify(self, text: str) -> str:
        """Return the text without its signature. Raises `MalformedEnvelope` if the signature is invalid."""
        _check_ascii(text)
        signed, _, signature = text.rpartition(".")
        for prepared in self._hmacs:
            if hmac.compare_digest(_signature(prepared, signed), signature):
                return signed
        problem = "The payload is not signed with this app's SECRET_KEY, nor with one of SECRET_KEY_FALLBACKS"
        if signed.endswith("}") and len(signature) == _SIGNATURE_LENGTH:
            message = f"{problem}. {SAME_KEY_ADVICE} Otherwise, the payload was changed or written by another app."
            raise MalformedEnvelope(message, has_unknown_key=True)
        raise MalformedEnvelope(f"{problem}: it was truncated or changed, or written without a signature.")


class Unsigned:
    """A signer that neither signs nor verifies. Anyone with write access to the store can run any registered job.

    Signed payloads are accepted without a check, so that jobs queued before signing was turned off still run. A
    `Signer` rejects unsigned payloads, because it cannot tell them from forged ones. Drain the queues before you turn
    signing on.
    """

    def sign(self, text: str) -> str:
        """Return the text unchanged."""
        return text

    def verify(self, text: str) -> str:
        """Return the text without its signature, if it has one."""
        _check_ascii(text)
        # A payload ends with a brace, and signatures contain no braces.
        return text if text.endswith("}") else text.rpartition(".")[0]


Signing = Signer | Unsigned


def _signature(prepared: hmac.HMAC, text: str) -> str:
    signing = prepared.copy()
    signing.update(text.encode("ascii"))
    return base64.urlsafe_b64encode(signing.digest()).rstrip(b"=").decode("ascii")


def _derive_key(key: Key, salt: bytes) -> bytes:
    if not isinstance(key, str | bytes) or not key:
        raise ConfigurationError(
            "SECRET_KEY and each of SECRET_KEY_FALLBACKS must be a non-empty string or bytes, "
            f"not {'empty' if isinstance(key, str | bytes) else type(key).__name__}."
        )
    deriving = itsdangerous.Signer(key, salt=salt, key_derivation="hmac", digest_method=hashlib.sha256)
    return deriving.derive_key()


def _check_ascii(text: object) -> None:
    if not isinstance(text, str) or not text.isascii():
        raise MalformedEnvelope("The payload is not ASCII text, so it was not written by this library.")
