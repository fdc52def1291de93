"""`Pseudonyms`: new Patient IDs, UIDs and dates, derived from a secret key.

The same key gives the same values on every host. Anyone who has the key can try all Patient IDs, so
it stays with those who know the patients anyway.
"""

import base64
import hmac
import uuid

from meshpacs.common.patient_id import PatientId

KEY_BYTES = 32

SHIFT_DAYS = range(365, 3 * 365 + 1)
"""How far a patient's dates move back."""


class Pseudonyms:
    """The replacements that one key gives."""

    def __init__(self, key: bytes) -> None:
        assert len(key) == KEY_BYTES
        self._key = key

    def patient(self, patient_id: PatientId) -> str:
        """The new Patient ID. For a study without one, pass `PatientId(study_uid, "")`."""
        digest = self._digest("patient", patient_id.issuer, patient_id.number)
        return base64.b32encode(digest[:10]).decode()

    def days_back(self, patient_id: PatientId) -> int:
        """The number of days that are subtracted from each date of a patient."""
        digest = self._digest("dates", patient_id.issuer, patient_id.number)
        return SHIFT_DAYS[int.from_bytes(digest[:8]) % len(SHIFT_DAYS)]

    def uid(self, uid: str) -> str:
        """The new UID, in the form of a UUID (PS3.5 B.2)."""
        return f"2.25.{uuid.UUID(bytes=self._digest('uid', uid)[:16], version=4).int}"

    def ending(self, text: str) -> str:
        """Eight capitals and digits that tell a text from others without revealing it."""
        return base64.b32encode(self._digest("ending", text)[:5]).decode()

    def _digest(self, *parts: str) -> bytes:
        encoded = (part.encode(errors="surrogatepass") for part in parts)
        message = b"".join(len(part).to_bytes(4) + part for part in encoded)
        return hmac.digest(self._key, message, "sha256")
