"""People and programs that may send requests to the page and to DICOMweb."""

from pathlib import Path

from meshpacs.common.ids import NodeId
from meshpacs.web.callers import Callers
from meshpacs.web.tokens import TokenFile, TokenRole, add_token
from meshpacs.web.users import UserFile

NODE = NodeId(bytes(32))


def callers_with_token(folder: Path, role: TokenRole) -> tuple[Callers, str]:
    """Callers whose files are in this folder, and the token of one program."""
    folder.mkdir(parents=True, exist_ok=True)
    token = add_token(folder / "tokens.json", "test", role)
    callers = Callers(TokenFile(folder / "tokens.json"), UserFile(folder / "users.json"), NODE)
    return callers, token
