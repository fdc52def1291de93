"""One-time codes of authenticator apps (TOTP, RFC 6238), and remembered browsers that skip them.

SHA-1, six digits and 30 seconds are the only parameters that all common apps support.

A code works once. A reset or a new password ends the remembering. Users keep their second factor
when `web.second_factor` is turned off; while it is on, nobody can be exempted.
"""

import hashlib
import hmac
from base64 import b32decode, b32encode

from cryptography.hazmat.primitives.hashes import SHA1
from cryptography.hazmat.primitives.twofactor.totp import TOTP

STEP_S = 30

REMEMBER_S = 30 * 24 * 3600


def key_from(secret: str) -> str:
    """A key of 160 bits (RFC 4226 4) in base 32, derived from a random text."""
    return b32encode(hashlib.sha256(f"totp {secret}".encode()).digest()[:20]).decode()


def key_uri(key: str, user: str, clinic: str) -> str:
    """The text of the QR code that apps scan. A colon separates the two names in it."""
    user, issuer = (name.replace(":", " ").replace("/", " ") for name in (user, clinic))
    return _totp(key).get_provisioning_uri(user, issuer).replace("+", "%20")


def step_of(key: str, typed: str, now_s: int) -> int:
    """The time step of a code, which may be one step off (RFC 6238 5.2); 0 if it is wrong."""
    code = "".join(str(int(char)) for char in typed if char.isdecimal())
    now = now_s // STEP_S
    for step in (now + 1, now, now - 1):
        if hmac.compare_digest(_totp(key).generate(step * STEP_S), code.encode()):
            return step
    return 0


def browser_proof(secrets: str, now_s: int) -> str:
    """The cookie of a browser in which the user with these secrets has just typed a code."""
    return f"{now_s}.{hmac.digest(secrets.encode(), str(now_s).encode(), 'sha256').hex()}"


def is_remembered(secrets: str, proof: str, now_s: int) -> bool:
    """Whether `browser_proof` has made this cookie within the last `REMEMBER_S`."""
    since = proof.partition(".")[0][:12]
    return (
        since.isdecimal()
        and 0 <= now_s - int(since) < REMEMBER_S
        and hmac.compare_digest(browser_proof(secrets, int(since)).encode(), proof.encode())
    )


def _totp(key: str) -> TOTP:
    return TOTP(b32decode(key), 6, SHA1(), STEP_S)  # noqa: S303 - sound in an HMAC
