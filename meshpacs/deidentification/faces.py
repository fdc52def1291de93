"""Reads from the descriptions of a scan whether it may reach the face.

A scan counts as faceless only if a word names another part of the body, and none names the head,
the neck or the whole body. A face that leaves costs more than a question, so a scan without a known
word waits, too. The words are English, German and French, folded by `split_words`.
"""

import re
from collections.abc import Iterable
from enum import Enum, auto

from meshpacs.dataset.words import split_words

TRACER_MODALITIES = frozenset({"PT", "NM"})
"""They and their CT or MR usually reach the face, whichever part they are named after."""

_HEAD = re.compile(
    r"\b(face|jaws?|nnh|cct|cmrt|dvt|cbct|tmj|ears?|iac|eyes?|stroke|fmri|tete|cou|orl|tsa|hno"
    r"|hws|c ?(t ?)?(l ?)?spine|wb|gk|gws|pet(ct|mr)?|spect(ct)?|fdg|tep ?(tdm|scan))\b"
    r"|\b(head|neck|hals|orbit|sinus|crane|cerveau|rocher|[ck]aroti)"
    r"|brain|skull|[ck]rani(um|al|of|en)|[cz]erebr|en[cz]ephal|facial|mandib|maxill|dental"
    r"|pituitar|hypophys|temporal bone|kopf|sch(a|ae)del|hirn|gesicht|kiefer|felsenbein"
    r"|[cz]ervi[ck](al|o)|supra ?aort|whole|total ?(body|spine)|ganzk(o|oe)rper|entier"
    r"|vertex|polytrauma|schockraum"
)

_OTHER_PART = re.compile(
    r"\b(hips?|arm|legs?|hand|foot|toes?|thx|abd|tap|lws|bws|isg|osg|fuss|bein|mrcp|ctpa"
    r"|foie|reins|seins|pieds?|bras|(irm|tdm) (main|sein)|main (droite|gauche))\b"
    r"|\b(lung|liver|leber|niere|renal|herz|aort|[lt]l?s? ?spine|hanche|jambe|bassin|coude)"
    r"|chest|thora|pulmon|poumon|heart|[ck]ardi[ao]|coeur|[ck]oronar(y|ien|aire)|breast|mamma"
    r"|abdom|oberbauch|hepat|pan[ck]rea|kidney|pelvi|becken|prostat|re[ck]tum|uterus"
    r"|lumba|lombaire|rachis dors|lendenwirbel|brustwirbel|sa[ck]rum|sa[ck]roilia"
    r"|shoulder|schulter|epaule|humerus|elbow|ellen?bogen|forearm|(ober|unter)arm|wrist|handgelenk"
    r"|poignet|hue?ft|femur|thigh|schenkel|knee|knie|genou|tibia|ankle|sprunggelenk|cheville"
    r"|extremit"
)

_MISLEADING = re.compile(
    r"[ck]ranial ?[ck]audal|head ?first|\bc arm|sinus tarsi|whole(?= ?heart)"
    r"|(?:(?<=femoral )|(?<=femur ))(head|neck)|(?:(?<=huft)|(?<=hueft)|(?<=pankreas))kopf"
)
"""Words that do not mean here what they mean in the other two patterns."""


class Part(Enum):
    """What the descriptions of a scan name."""

    HEAD = auto()
    """The head, the neck or the whole body."""
    OTHER = auto()
    UNKNOWN = auto()


def named_part(descriptions: Iterable[str]) -> Part:
    """The part of the body that these texts name."""
    text = " | ".join(" ".join(split_words(description)) for description in descriptions)
    text = _MISLEADING.sub("|", re.sub(r"(?<=[a-z])(?=\d)|(?<=\d)(?=[a-z])", " ", text))
    if _HEAD.search(text):
        return Part.HEAD
    return Part.OTHER if _OTHER_PART.search(text) else Part.UNKNOWN
