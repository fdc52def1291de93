# For type checkers and editors: the names that `__init__.py` imports on first use.

from meshpacs import errors as errors
from meshpacs.client import connect as connect

__version__: str
