"""The logger of all layers. `node/core/logs.py` sets its format, and blanks patient data."""

import structlog

log = structlog.get_logger()
