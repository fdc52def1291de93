"""Results of `question`."""

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.structs import Frozen


class AskedStudyView(Frozen):
    """A study as this archive shows it now: only the UID, unless it is here and may be read."""

    study_uid: str
    patient_name: str = ""
    birth_date: str = ""
    patient_id: str = ""
    date: str = ""
    description: str = ""
    is_here: bool = False


class AnswerView(Frozen):
    text: str
    user: str
    at_us: Micros
    reports: tuple[str, ...]
    """SOP Instance UIDs of signed reports."""


class QuestionView(Frozen):
    id: str
    direction: str
    """`sent` or `received`."""
    node: NodeId
    clinic: str
    """The other clinic."""
    state: str
    """`waiting`, `delivered`, `opened`, `answered`, `declined` or `withdrawn`."""
    urgent: bool
    text: str
    user: str
    sent_us: Micros
    studies: tuple[AskedStudyView, ...]
    answers: tuple[AnswerView, ...]
    is_new: bool
    """Whether nobody here has opened the question, or its last answer."""
    is_fetching: bool
    granted_until_us: Micros
    problem: str
    """Why the question makes no progress, if that is known."""


class QuestionList(Frozen):
    questions: tuple[QuestionView, ...]
    total: int


class ClinicView(Frozen):
    """Another clinic, as the receiver of a question."""

    node: NodeId
    name: str
    problem: str
    """Why the clinic cannot receive a question; empty if it can."""
