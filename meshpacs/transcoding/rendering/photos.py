"""Turns a JPEG or PNG file into upright sRGB pixels without metadata. Runs in a decoder process.

The photo is encoded anew: DICOM viewers do not support EXIF orientation, colour profiles or
progressive JPEG, and EXIF and XMP can say where the patient lives.
"""

import io
import warnings
from contextlib import suppress

# After its imports this process can open no file. Pillow would import the two plug-ins later.
from PIL import Image, ImageCms, ImageOps, MpoImagePlugin, TiffImagePlugin  # noqa: F401

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_EXIF_SEGMENTS, MAX_PHOTO_PIXELS
from meshpacs.transcoding.jobs import PHOTO_SIZE, Photo
from meshpacs.transcoding.transfer_syntax import CheckSize

QUALITY = 92

LONGEST_SIDE = 65_500
"""Maximum side in pixels: JPEG's limit. Rows and Columns can be only a little larger."""


def convert_photo(data: bytes, job: Photo, check: CheckSize) -> bytes:
    """Return `PHOTO_SIZE`, and then a baseline JPEG file or the plain pixels.

    Raises:
        Refused: the file cannot be read, or is too large.
        MemoryError: there is not enough memory.
    """
    if data.count(b"Exif\0\0") > MAX_EXIF_SEGMENTS:
        what = f"The photo has more than {MAX_EXIF_SEGMENTS} segments of EXIF metadata."
        raise Refused(Reason.TOO_LARGE, what, "Save it without metadata.")
    try:
        with warnings.catch_warnings(action="ignore"):  # of a size that is refused below
            photo = Image.open(io.BytesIO(data), formats=("JPEG", "PNG"))
        if photo.width * photo.height > MAX_PHOTO_PIXELS or max(photo.size) > LONGEST_SIDE:
            raise Image.DecompressionBombError  # noqa: TRY301 - Pillow raises it for larger ones
        check(len(data) + 8 * photo.width * photo.height)
        picture = ImageOps.exif_transpose(photo)
        if not (job.keep_grey and picture.mode in ("L", "I;16")):
            picture = _in_srgb(picture)
    except Image.DecompressionBombError as error:
        what = f"The photo has more than {MAX_PHOTO_PIXELS // 1_000_000} million pixels."
        raise Refused(Reason.TOO_LARGE, what, "Reduce its size.") from error
    except (Refused, MemoryError):
        raise
    except Exception as error:
        raise Refused(Reason.MALFORMED, "The photo is damaged.", "Save it again.") from error
    out = io.BytesIO()
    out.write(PHOTO_SIZE.pack(picture.height, picture.width))
    if job.compressed:
        picture.info.clear()
        picture.save(out, "JPEG", quality=QUALITY, subsampling="4:2:2")
    else:
        out.write(picture.tobytes())
    return out.getvalue()


def _in_srgb(photo: Image.Image) -> Image.Image:
    """The photo with three channels, on white where it is transparent."""
    profile = photo.info.get("icc_profile")
    if photo.mode.startswith("I"):  # 16 bits of grey, which `convert` would clip
        photo = photo.point(lambda value: value / 257).convert("L")
    if photo.has_transparency_data:
        white = Image.new("RGBA", photo.size, "white")
        photo = Image.alpha_composite(white, photo.convert("RGBA")).convert("RGB")
    if profile:
        with suppress(ImageCms.PyCMSError):  # the colours then stay as they are
            own = io.BytesIO(profile)
            srgb = ImageCms.createProfile("sRGB")
            photo = ImageCms.profileToProfile(photo, own, srgb, outputMode="RGB") or photo
    return photo.convert("RGB")
