"""Which priors are prefetched, and in which order. Nodes and the simulator run these rules.

The same body region comes first, then the newer study. The region comes from Body Part Examined,
and from English and German words in the descriptions.
"""

from collections.abc import Callable, Collection, Iterable
from typing import TypeVar

from meshpacs.common.structs import Frozen
from meshpacs.dataset.words import split_words

T = TypeVar("T")

AT_ONCE = 4
"""Maximum concurrent prefetches of one node."""

_REGIONS = {
    "head": "head brain* skull* crani* cerebr* sinus* orbit* cct cmrt kopf* schadel* schaedel* "
    "hirn* gehirn* nnh",
    "neck": "neck thyroid* carotid* headneck hals halsweich* schilddr*",
    "chest": "chest* thorax* lung* rib ribs pulmon* cxr rippe*",
    "heart": "heart cardi* coronar* herz* kardi* koronar*",
    "breast": "breast* mamm*",
    "abdomen": "abd* chestabd* liver kidney* pancrea* renal bauch* oberbauch* leber* niere*",
    "pelvis": "pelvi* abdomenpelvis chestabdpelvis prostat* bladder hip hips becken* huft* hueft*",
    "spine": "spine cspine tspine lspine sspine lumbar wirbel* halswirbel* brustwirbel* "
    "lendenwirbel* hws bws lws",
    "shoulder": "shoulder* clavic* schulter*",
    "arm": "arm elbow* humerus forearm* oberarm* unterarm* ellbogen* ellenbogen*",
    "hand": "hand hands wrist* finger* thumb* handgelenk* daumen*",
    "knee": "knee* knie* patella",
    "leg": "leg legs femur thigh* tibia bein oberschenkel* unterschenkel*",
    "foot": "foot feet ankle* toe toes fuss* sprunggelenk* osg zehe*",
}
"""Words of Body Part Examined, and of English and German descriptions; * stands for any ending."""

_WORDS = [(word, region) for region, words in _REGIONS.items() for word in words.split()]


def regions_in(text: str) -> frozenset[str]:
    """The body regions that a description names."""
    return frozenset(
        region
        for word in split_words(text)
        for known, region in _WORDS
        if word == known or (known[-1] == "*" and word.startswith(known[:-1]))
    )


class Prior(Frozen):
    """Another study that certainly belongs to the same patient."""

    study_uid: str
    moment: str
    """The study's date and time as 14 digits; zeros if unknown."""
    regions: frozenset[str]


def choose_priors(regions: frozenset[str], priors: Iterable[Prior], count: int) -> list[Prior]:
    """The most relevant priors of an examination: those of its regions first, then the newest.

    Pass local priors too, or each choice would fetch the next older ones.
    """

    def relevance(prior: Prior) -> tuple[bool, str, str]:
        return bool(regions & prior.regions), prior.moment, prior.study_uid

    return sorted(priors, key=relevance, reverse=True)[:count]


def next_fetches(waiting: Iterable[T], holders: Callable[[T], Collection[object]]) -> list[T]:
    """Choose the priors to fetch now, from those that wait, in the order of their appointments.

    Each holder sends one at a time, so the first is complete soon, and a slow holder delays only
    its own priors.
    """
    chosen: list[T] = []
    busy: set[object] = set()
    for prior in waiting:
        if not busy.issuperset(its := holders(prior)):
            chosen.append(prior)
            busy.update(its)
            if len(chosen) == AT_ONCE:
                break
    return chosen
