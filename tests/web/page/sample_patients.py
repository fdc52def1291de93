"""Generated patients, their files, and a signed-in browser."""

from meshpacs.web.users import UserRole
from tests.dataset.small_files import instance
from tests.web.page.browser import Browser

ANNA = {"PatientName": "Muster^Anna", "PatientBirthDate": "19700101"}
BELA = {"PatientName": "<b>Bela</b>", "PatientBirthDate": "19550505"}


def file(uid, number, person, date="20240101", accession="A1"):
    return instance(
        f"{uid}.1.1", study=uid, series=f"{uid}.1", PatientID=number, StudyDate=date,
        AccessionNumber=accession, **person,
    )  # fmt: skip


async def browser(node, folder, role=UserRole.STAFF):
    (folder / "web").mkdir(parents=True)
    person = Browser(node, folder / "web", role)
    await person.sign_in()
    return person
