"""Decides whose instance it is that an AE or a STOW-RS client has sent (PROTOCOL 11.11).

Ownership comes first: in doubt an image is this clinic's, because another clinic's erasure must
never remove an examination that was made here.

The node decides on receipt, without waiting for another clinic. `arrival_gate.py` gathers the
evidence. A sender has got a study if one of the last 20,000 entries of the audit log says so. It
has examined if it sent the first image of one of this clinic's last 100 examinations, or of the
last 100 of that modality, from a device with the same model, serial number and Station Name. An
image is recent for three days.

An addition gets its study's Issuer of Patient ID. If the study is restricted or erased, the
addition is hidden at once, and storage commitment for it fails. A result that arrives before its
study is this clinic's, with its issuer, while the node asks the others for the images for three
days.

An instance that a workstation sends back stays the other clinic's. A workstation's result is
refused if it has the ID of a patient here who is not the study's patient. Imports, uploads,
migrations, attachments and the viewer's annotations are never additions.
"""

from enum import Enum, auto

from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import Record, tag_of
from meshpacs.query.study_attributes import Source, source_of

IMAGE_TYPE = tag_of("ImageType")
REFORMATS = frozenset({"MIP", "MINIP", "MPR", "REFORMATTED", "VRT"})
"""Values that workstations add to an Image Type, even if they leave it ORIGINAL."""

TREATMENTS = frozenset({"RTDOSE", "RTIMAGE", "RTPLAN", "RTRECORD"})
"""Modalities of radiotherapy. Like an examination, a treatment belongs to its clinic."""

DEVICE_DOCUMENTS = frozenset(
    f"1.2.840.10008.5.1.4.1.1.{end}" for end in ("88.67", "88.68", "88.76", "104.1")
)
"""SOP classes with which an examination may begin: dose reports and PDF (PS3.4 B.5)."""

CAPTURED_MODALITIES = frozenset(
    {"BMD", "CR", "DX", "ECG", "ES", "GM", "IO", "OP", "PX", "RF", "US", "XA", "XC"}
)
"""Modalities that may store their examinations as Secondary Capture, as frame grabbers do."""


class Attribution(Enum):
    OWN = auto()
    COPY = auto()
    """Another clinic's instance has come back."""
    ADDITION = auto()
    """A new instance that belongs to the owners of its study."""
    UNDECIDED = auto()
    """A result whose examination is unknown. It is this clinic's until that is found elsewhere."""
    DOUBTFUL = auto()
    """Another clinic's restricted image, which may also have been acquired here.

    Keeping it could undo the restriction, and dropping it could lose an examination.
    """
    MISFILED = auto()
    """A workstation's result about our patient, in another clinic's study of somebody else."""


class Sender(Enum):
    MODALITY = auto()
    """An AE that has begun examinations here before, and has not got this study."""
    LIKELY_MODALITY = auto()
    """Any other AE, unless something suggests that it has got the study from the mesh."""
    LIKELY_WORKSTATION = auto()
    """A STOW-RS client, or an AE that may have got the study under another name."""
    WORKSTATION = auto()
    """An AE or client that has got the study from this node."""
    SHARED = auto()
    """An AE to which other clinics can send their studies."""


class SenderSigns(Frozen, kw_only=True):
    """The facts about the sender of a series in another clinic's study."""

    is_ae: bool
    """False for a STOW-RS client."""
    has_got_study: bool
    has_examined: bool
    """It has lately begun an examination here, with the device that has made this series."""
    any_ae_got_study: bool
    is_restricted: bool
    is_erased: bool
    sends_image: bool
    sends_derived: bool
    sends_new: bool
    """No other clinic's manifest lists the instance."""


def sender_of(signs: SenderSigns) -> Sender:
    """The kind of a sender that is not shared.

    A sender that has neither got the study nor examined here is likely a workstation if it uses
    STOW-RS, if any AE has got the study, or if it sends a derived image for a restricted study.
    Erased studies, and an AE's documents for a restricted one, have the exceptions below.
    """
    if signs.has_got_study:
        return Sender.WORKSTATION
    if signs.is_ae and signs.is_restricted and not signs.sends_image:
        return Sender.LIKELY_MODALITY  # its earlier studies may have been results, too
    if signs.has_examined:
        return Sender.MODALITY
    if signs.is_erased:
        # An examination that went to the wrong clinic is erased there, and then sent here.
        is_suspect = signs.any_ae_got_study and signs.sends_new and signs.sends_derived
    elif not signs.is_ae or signs.any_ae_got_study:
        is_suspect = True
    else:  # a restore may have lost the recipients, and a restriction loses no addition
        is_suspect = signs.is_restricted and signs.sends_derived
    return Sender.LIKELY_WORKSTATION if is_suspect else Sender.LIKELY_MODALITY


class Arrival(Frozen, kw_only=True):
    """The facts about a received instance."""

    entry: InstanceEntry
    sender: Sender
    is_own_study: bool
    """This clinic has ordered or performed the study, or owns images of it."""
    is_misfiled: bool
    """It has the ID of this clinic's patient, which the other clinic's study has never had."""
    has_other_owner: bool
    """A manifest, restriction or erasure says that the study is another clinic's."""
    is_withdrawn: bool
    """Those clinics have restricted or erased the study."""
    modalities: frozenset[str]
    """The modalities of the other clinics' images; empty if none are known."""
    is_known: bool
    """The instance is here as a copy, or another clinic's manifest lists it."""
    is_derived: bool
    """Its Image Type says DERIVED, or names a reformat."""
    is_recent: bool
    """It was acquired within the last days."""
    repeats_acquisition: bool
    """It has the date and time of acquisition of an image of the copy."""
    is_relabelled: bool = False
    """Another clinic lists it, and its patient there has another ID: it has come on a CD."""


def attribute(arrival: Arrival) -> Attribution:
    """Whose instance it is. The first rule that fits applies."""
    if arrival.is_own_study:
        return Attribution.OWN
    has_got_study = arrival.sender in (Sender.WORKSTATION, Sender.SHARED)
    if arrival.is_relabelled and not (has_got_study or arrival.is_withdrawn):
        return Attribution.OWN
    is_from_modality = arrival.sender in (Sender.MODALITY, Sender.LIKELY_MODALITY)
    if arrival.is_misfiled:
        may_be_acquired = is_from_modality or (is_image(arrival.entry) and _is_acquired(arrival))
        return Attribution.OWN if may_be_acquired else Attribution.MISFILED
    if is_from_modality:
        return _from_modality(arrival)
    if arrival.is_known:
        may_be_modality = arrival.sender is Sender.LIKELY_WORKSTATION and arrival.is_recent
        if may_be_modality and not arrival.is_withdrawn:
            return _from_modality(arrival)
        if may_be_modality and is_image(arrival.entry):
            return Attribution.DOUBTFUL
        return Attribution.COPY
    if is_image(arrival.entry) and _is_acquired(arrival):
        return Attribution.OWN
    return Attribution.ADDITION if arrival.has_other_owner else Attribution.UNDECIDED


def is_derived(record: Record) -> bool:
    """Whether an image was computed from other images."""
    values = {value.strip(" \0") for value in record.get(IMAGE_TYPE, ()) if isinstance(value, str)}
    return "DERIVED" in values or not values.isdisjoint(REFORMATS)


def is_new_acquisition(arrival: Arrival) -> bool:
    """Whether an image from a workstation is an examination, and neither returned nor derived."""
    if arrival.is_known or not is_image(arrival.entry):
        return False
    return not arrival.is_derived if arrival.is_own_study else _is_acquired(arrival)


def is_of_device(entry: InstanceEntry) -> bool:
    """Whether an instance that is no image may be an examination by itself."""
    return entry.sop_class in DEVICE_DOCUMENTS or entry.modality in CAPTURED_MODALITIES


def _from_modality(arrival: Arrival) -> Attribution:
    """A modality may send one examination to two nodes, and the other's copy may be here first."""
    if is_image(arrival.entry):
        is_reformat = arrival.is_derived and arrival.repeats_acquisition and not arrival.is_known
        is_added = is_reformat and arrival.sender is not Sender.MODALITY
        return Attribution.ADDITION if is_added else Attribution.OWN
    if arrival.modalities:
        return Attribution.COPY if arrival.is_known else Attribution.ADDITION
    # No images are known, so this may be the examination, as of an ECG.
    may_be_examination = (
        arrival.sender is Sender.MODALITY or arrival.is_known or is_of_device(arrival.entry)
    )
    if arrival.is_withdrawn and not may_be_examination:
        return Attribution.ADDITION  # no manifest will come to decide it
    return Attribution.UNDECIDED


def _is_acquired(arrival: Arrival) -> bool:
    """Whether a new image from an AE that gets other clinics' studies is an examination."""
    is_shared = arrival.sender is Sender.SHARED
    is_processed = arrival.is_derived or _is_capture(arrival.entry)
    if not arrival.has_other_owner:
        return not (is_shared and is_processed)
    if arrival.modalities and arrival.entry.modality not in {*arrival.modalities, "OT"}:
        return True
    if arrival.repeats_acquisition:
        return False
    if is_shared:  # programs copy the Image Type of their input
        return arrival.is_recent and not is_processed
    # Once the manifests are deleted, a returned original cannot be recognized by its UID.
    return arrival.is_recent or (bool(arrival.modalities) and not is_processed)


def is_image(entry: InstanceEntry) -> bool:
    """Whether an instance is of a kind that modalities acquire, such as an image or a waveform."""
    if _is_capture(entry):
        return entry.modality in CAPTURED_MODALITIES
    return (
        entry.modality in TREATMENTS or source_of(entry.sop_class, entry.modality) is Source.IMAGE
    )


def _is_capture(entry: InstanceEntry) -> bool:
    return source_of(entry.sop_class, entry.modality) is Source.CAPTURE
