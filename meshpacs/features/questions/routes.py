"""Routes of the admin API for questions."""

import re

from meshpacs.common.errors import LocalFault
from meshpacs.features.questions.questions import Questions
from meshpacs.node.core.routes import Routes

ROUTES = Routes()
ROUTES.call("GET /v1/questions/clinics", "questions", Questions.clinics, "clinics")
ROUTES.call("POST /v1/questions/send", "questions", Questions.send)
ROUTES.call("POST /v1/questions/open", "questions", Questions.open)
ROUTES.call("POST /v1/questions/answer", "questions", Questions.answer)
ROUTES.call("POST /v1/questions/decline", "questions", Questions.decline)
ROUTES.call("POST /v1/questions/withdraw", "questions", Questions.withdraw)


@ROUTES.add("GET /v1/questions")
async def _list(questions: Questions, *, offset: str = "") -> object:
    """Returns 50 questions at a time."""
    if not re.fullmatch("[0-9]{0,9}", offset):
        raise LocalFault("`offset` is not a whole number.")
    return await questions.page(int(offset or 0))
