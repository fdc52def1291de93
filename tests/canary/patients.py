"""The patients of the canary, and how each gets into every feature that can keep one."""

import json
import time
from dataclasses import dataclass

from pydicom import Dataset
from pydicom.uid import CTImageStorage
from pynetdicom import AE

from meshpacs.dataset.uids import EXPLICIT_LITTLE, PERFORMED_PROCEDURE_STEP
from tests.canary.clinics import wait_until
from tests.features.research.collections.lab import ct


@dataclass(frozen=True)
class Patient:
    """A patient with one study. Each of her marks occurs nowhere else."""

    fate: str
    number: int

    @property
    def marks(self):
        """Her family name, her Patient ID, and a word in the texts about her."""
        return {kind: f"Kanar{self.fate}{kind}" for kind in ("name", "id", "text")}

    @property
    def id(self):
        return self.marks["id"]

    @property
    def name(self):
        return f"{self.marks['name']}^Eva"

    @property
    def born(self):
        return f"196{self.number}0203"

    @property
    def study(self):
        return f"1.2.826.0.1.{self.number}"

    @property
    def attributes(self):
        return {"PatientName": self.name, "PatientID": self.id, "PatientBirthDate": self.born}


CONTROL, ERASED, CORRECTED, RESTRICTED, BLOCKED = (
    Patient(fate, number)
    for number, fate in enumerate(("control", "erased", "corrected", "restricted", "blocked"), 1)
)
MERGED = Patient("merged", 6)
"""She is merged into another record, and then erased."""
DELETED = Patient("erasedelsewhere", 7)
"""Her study is deleted at its owner to make room, and later erased."""


def data_set(**attributes):
    (data := Dataset()).update(attributes)
    return data


def plant(patient, owner, other):
    """Use every feature for a patient. Returns sets of values for the parameters of routes."""
    _order(patient, owner)
    _examine(patient, owner)
    uid, text = patient.study, f"About {patient.marks['text']}."
    owner.post(f"/v1/attach?study={uid}&title=Letter", b"%PDF-1.4\n%%EOF\n", "application/pdf")
    owner.post("/v1/reports/sign", study_uid=uid, text=text, user="doctor")
    owner.post("/v1/shares", study_uid=uid)
    review = owner.post("/v1/export/review", studies=[uid])["name"]
    question = owner.post("/v1/questions/send", to=other.name, studies=[uid], text=text)["id"]
    wait_until(lambda: question in str(other.get("/v1/questions")))
    other.post("/v1/fetch", study_uid=uid)
    other.post("/v1/questions/answer", question=question, text=text)
    for clinic in (owner, other):
        search = json.dumps({"text": f"{patient.name} {patient.born[:4]}-02-03"})
        if (patient, clinic) != (DELETED, owner):  # a kept search would fetch her study back
            clinic.request("POST", "/v1/kept", search, {"Content-Type": "application/json"})
        clinic.post(f"/images/{uid}/reports/draft", id="1", editor="1", user="doctor", text=text)
        made = {"id": "1", "image": f"{uid}.1.1", "frame": 1, "kind": "value", "points": [[1, 1]]}
        body = json.dumps({"user": "doctor", "made": [made | {"text": text}]})
        clinic.request("POST", f"/images/{uid}/measurements", body)
    if patient in (ERASED, RESTRICTED):
        owner.post("/v1/patients/match", study_uids=[uid, CONTROL.study], decision="reject")
    assert owner.send_hl7("ADT^A08", f"{_pid(patient)[:-1]}M") == "AA"  # a proposal
    values = {
        "study": uid, "root": "0", "patient": uid, "series": f"{uid}.1", "instance": f"{uid}.1.1",
        "workitem": f"{uid}.8", "question": question, "name": review, "entry": f"A{patient.number}",
        "frames": "1", "tag": "7FE00010", "number": "0", "path": "", "key": "0",
    }  # fmt: skip
    if patient is not ERASED:
        return [values]
    series = wait_until(lambda: owner.get(f"/v1/reviews/show?name={review}")["series"])[0]["id"]
    return [values | each for each in ({}, {"series": series}, *_publish(patient, owner, other))]


def _publish(patient, owner, other):
    """A teaching case, which the other clinic has opened, and a draft of its next version."""
    owner.post("/v1/collections/new", name="chest", clinics=[other.name], community=True)
    wait_until(lambda: "chest" in str(other.get("/v1/collections")))
    other.post("/v1/collections/one", name="chest", action="accept")
    case = {"community": "chest", "study_uid": patient.study, "diagnosis": patient.marks["text"]}
    review = owner.post("/v1/cases/prepare", case=case)["review"]
    wait_until(lambda: owner.get(f"/v1/reviews/show?name={review}")["is_ready"])
    owner.post("/v1/cases/publish", review=review)
    (published,) = owner.get("/v1/cases")["cases"]
    path = f"/cases/chest/{published['study_uid']}"
    wait_until(lambda: other.request("GET", path)[0] == 200)
    edited = owner.post("/v1/cases/prepare", case=case)["review"]
    return [{"name": "chest", "study": published["study_uid"]}, {"name": edited}]


def merge(patient, owner):
    """Merge a patient into a record with another ID and name, which both contain her marks."""
    survivor = f"PID|1||{patient.id}2||{patient.marks['name']}s^Eva||{patient.born}|F"
    assert owner.send_hl7("ADT^A40", survivor, f"MRG|{patient.id}") == "AA"
    (proposal,) = (e for e in owner.get("/v1/practice")["proposals"] if e["kind"] == "link")
    owner.post("/v1/practice/confirm", name=proposal["name"])


def _pid(patient):
    return f"PID|1||{patient.id}||{patient.name}||{patient.born}|F"


def _order(patient, owner):
    """An order with its worklist entry, one that is refused, and one that is only counted."""
    accession = f"A{patient.number}"
    obr = f"OBR|1|{accession}||X^Chest{'|' * 14}{accession}{'|' * 6}CT"
    order = _pid(patient), f"ORC|NW|{accession}", obr, f"ZDS|{patient.study}"
    assert owner.send_hl7("ORM^O01", *order) == "AA"
    assert owner.send_hl7("ADT^A47", _pid(patient), f"MRG|former-{patient.fate}") == "AA"
    assert owner.send_hl7("ORM^O01", _pid(patient), "ORC|CA|unknown") != "AA"
    potassium = f"ORC|NW|L{patient.number}", f"OBR|1|||K^Potassium{'|' * 20}H1"
    assert owner.send_hl7("ORM^O01", _pid(patient), *potassium) == "AA"


def _examine(patient, owner):
    """A performed step, a work item, and an image that is both sent and imported."""
    today, accession = time.strftime("%Y%m%d"), f"A{patient.number}"
    scheduled = data_set(StudyInstanceUID=patient.study, AccessionNumber=accession)
    step = data_set(
        **patient.attributes, Modality="CT", PerformedProcedureStepStatus="IN PROGRESS",
        ScheduledStepAttributesSequence=[scheduled], PerformedProcedureStepStartDate=today,
        PerformedProcedureStepStartTime="0930",
    )  # fmt: skip
    image = ct(patient.number, "", **patient.attributes, AccessionNumber=accession, StudyDate=today)
    (file := owner.beside(f"{patient.fate}.dcm")).write_bytes(image)
    modality = AE("CT1")
    modality.add_requested_context(CTImageStorage, EXPLICIT_LITTLE)
    modality.add_requested_context(PERFORMED_PROCEDURE_STEP, EXPLICIT_LITTLE)
    association = modality.associate("127.0.0.1", owner.ports["dicom"], ae_title="MESHPACS")
    status, _ = association.send_n_create(step, PERFORMED_PROCEDURE_STEP, f"{patient.study}.7")
    stored = association.send_c_store(file)
    association.release()
    assert status.Status == stored.Status == 0
    item = data_set(
        **patient.attributes, ScheduledProcedureStepPriority="MEDIUM", ProcedureStepLabel="CT",
        ScheduledProcedureStepStartDateTime="20200304090000", InputReadinessState="READY",
    )  # fmt: skip
    path = f"/dicomweb/workitems?workitem={patient.study}.8"
    owner.post(path, json.dumps([item.to_json_dict()]), "application/dicom+json")
    owner.post("/v1/import", paths=[str(file)])
