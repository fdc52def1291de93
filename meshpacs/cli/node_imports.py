"""Imports the node without the libraries that pydicom and structlog load if they are installed.

Workers decode the pixels, and the log has plain tracebacks. Only a de-identification review loads
numpy and pillow later, to merge its pictures.
"""

import gc
import sys
from importlib import import_module

UNUSED = (
    "numpy", "PIL", "gdcm", "pylibjpeg", "openjpeg", "rle", "libjpeg", "jpeg_ls",
    "requests", "tqdm", "rich",
)  # fmt: skip


def import_node() -> None:
    """Import `meshpacs.daemon`. Call it before pydicom is imported and threads are started.

    Afterwards each library can be imported, but in this process pydicom decodes no pixels.
    """
    gc.disable()  # imports leave no garbage, and looking for it takes a sixth of their time
    hidden = [name for name in UNUSED if name not in sys.modules]
    sys.modules.update(dict.fromkeys(hidden))  # type: ignore[arg-type]  # None: not installed
    import_module("pydicom")
    import_module("structlog")
    for name in hidden:
        del sys.modules[name]
    import_module("meshpacs.daemon")
    gc.freeze()  # or each of the three generations would scan all modules once
    gc.enable()
