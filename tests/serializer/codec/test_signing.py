from __future__ import annotations

import pytest

from flask_jobs.errors import ConfigurationError, MalformedEnvelope
from flask_jobs.serializer.signing import Signer, Unsigned

TEXT = '{"v":1}'
SIGNED = '{"v":1}.gnJeRnz0R0lhtY1bGavTfTgFCOIWdkM78le3XfX7JtU'


def test_signed_text_verifies() -> None:
    signed = Signer("key").sign(TEXT)

    assert signed.startswith(TEXT + ".")
    assert Signer(b"key").verify(signed) == TEXT


def test_any_changed_character_is_detected() -> None:
    signed = Signer("key").sign(TEXT)

    for index in range(len(signed)):
        changed = signed[:index] + ("x" if signed[index] != "x" else "y") + signed[index + 1 :]
        with pytest.raises(MalformedEnvelope, match="not signed with this app's SECRET_KEY"):
            Signer("key").verify(changed)


def test_old_key_is_accepted_only_while_listed_as_a_fallback() -> None:
    signed = Signer("old").sign(TEXT)

    assert Signer("new", ["older", "old"]).verify(signed) == TEXT
    with pytest.raises(MalformedEnvelope):
        Signer("new", ["older"]).verify(signed)


def test_signatures_match_earlier_releases() -> None:
    assert Signer("key").sign(TEXT) == SIGNED


def test_signing_uses_the_current_key_and_ignores_fallbacks() -> None:
    assert Signer("new", ["old", "older"]).sign(TEXT) == Signer("new").sign(TEXT)


@pytest.mark.parametrize("text", ["", ".", "é.x", "\ud800", '{"v":1}', None, b"bytes"])
def test_invalid_signed_text_is_malformed(text: str) -> None:
    with pytest.raises(MalformedEnvelope):
        Signer("key").verify(text)


def test_signature_differs_from_the_default_itsdangerous_signature() -> None:
    import itsdangerous

    assert Signer("key").sign(TEXT) != itsdangerous.Signer("key").sign(TEXT).decode()


@pytest.mark.parametrize("key", ["", b"", None, 7])
def test_empty_or_invalid_key_is_a_configuration_error(key: str) -> None:
    with pytest.raises(ConfigurationError, match="SECRET_KEY"):
        Signer(key)
    with pytest.raises(ConfigurationError, match="SECRET_KEY_FALLBACKS"):
        Signer("key", [key])


def test_signed_jobs_still_run_after_signing_is_disabled() -> None:
    assert Unsigned().sign(TEXT) == TEXT
    assert Unsigned().verify(TEXT) == TEXT
    assert Unsigned().verify(Signer("key").sign(TEXT)) == TEXT


def test_unsigned_jobs_are_malformed_after_signing_is_enabled() -> None:
    with pytest.raises(MalformedEnvelope):
        Signer("key").verify(Unsigned().sign(TEXT))
