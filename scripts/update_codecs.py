"""Updates the web page's libraries from their npm packages: image decoders, idiomorph, zip.js.

    python scripts/update_codecs.py        needs npm

To use newer ones, change the versions below. The files are in the repository, so that neither an
installation nor a browser loads anything from elsewhere. Their licences are in a `LICENSES.txt`
beside them, which is kept by hand.
"""

import re
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

FOLDER = Path(__file__).parent.parent / "meshpacs/web/page/static"

FILES = {
    "@cornerstonejs/codec-openjpeg@1.3.6": {
        "dist/openjpegwasm_decode.js": "images/codecs/openjpeg.js",
        "dist/openjpegwasm_decode.wasm": "images/codecs/openjpeg.wasm",
    },
    "@cornerstonejs/codec-charls@1.2.7": {
        "dist/charlswasm_decode.js": "images/codecs/charls.js",
        "dist/charlswasm_decode.wasm": "images/codecs/charls.wasm",
    },
    "@cornerstonejs/codec-libjpeg-turbo-8bit@1.2.8": {
        "dist/libjpegturbowasm_decode.js": "images/codecs/libjpeg-turbo.js",
        "dist/libjpegturbowasm_decode.wasm": "images/codecs/libjpeg-turbo.wasm",
    },
    "@cornerstonejs/dicom-image-loader@5.14.0": {
        "dist/esm/codecs/jpeg.js": "images/codecs/jpeg-12bit.js"
    },
    "jpeg-lossless-decoder-js@2.1.2": {"release/lossless-min.js": "images/codecs/jpeg-lossless.js"},
    "idiomorph@0.8.0": {"dist/idiomorph.min.js": "vendor/idiomorph.js"},
    "@zip.js/zip.js@2.25.1": {"dist/zip-core-external.min.js": "vendor/zip.js"},
}
"""By package: file in the package, and its name here."""


def as_module(source: str) -> str:
    """A script as a module. Those of Emscripten and idiomorph are made to load in other ways."""
    if source.startswith("var Idiomorph="):
        return f"export {source.rstrip()}\n"
    source = re.sub(r"\n//# sourceMappingURL=.*", "", source)
    function = re.search(r"^var (\w+) = \(\(\) => \{$", source, re.MULTILINE)
    if function is None:
        return source.rstrip() + "\n"
    script = source.partition("\nif (typeof exports === 'object'")[0].strip()
    return f"{script}\nexport default {function[1]};\n"


def main() -> int:
    """Download all packages, and write their files."""
    with tempfile.TemporaryDirectory() as folder:
        for package, files in FILES.items():
            packed = subprocess.run(
                ["npm", "pack", "--silent", "--pack-destination", folder, package],
                check=True,
                capture_output=True,
                text=True,
            )
            with tarfile.open(Path(folder, packed.stdout.strip())) as archive:
                for name, here in files.items():
                    content = archive.extractfile(f"package/{name}")
                    assert content is not None, name
                    data = content.read()
                    if name.endswith(".js"):
                        data = as_module(data.decode()).encode()
                    (FOLDER / here).write_bytes(data)
                    print(f"{here:35} {len(data) / 1000:6.0f} kB")
    return 0


if __name__ == "__main__":
    sys.exit(main())
