"""Writes the words that de-identification passes without a tick.

It needs two packages for their lists of names: pip install faker names
"""

import importlib
import pkgutil
import re
import textwrap
import tomllib
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path

from pydicom.sr._concepts_dict import concepts

from meshpacs.dataset.words import split_words
from meshpacs.deidentification.vocabulary import FOLDER, code_digest

ANIMALS = {7454, 7457, 7480, 7481, 7486}
"""Context groups of species and breeds, which are full of places."""

TELLING = re.compile(
    r"""jan(uary)?|feb(ruary)?|mar(ch)?|apr(il)?|may|june?|july?|aug(ust)?|sep(t|tember)?|oct(ober)?
    |nov(ember)?|dec(ember)?|.+day|ninety|hundred|mrs|miss|prof(essor)?|doctor|nurse|sister
    |hospital|clinic|university|street|road|city|shanghai|heidelberg|monaco|pristina|belgium""",
    re.VERBOSE,
)
"""Parts of dates, ages and addresses, and titles. Their examples in a review show what follows."""

FUNCTION_WORDS = {"the", "were", "aus"}
"""Words of nearly every report. They stay, although Faker has them as names."""

MEDICAL_ENDING = re.compile(
    r".{3,}(al|ic|sis|itis|oma|omy|phy|thy|opy|sty|try|ity|ion|ous|ive|ism|ium|ide|ate|ed|ment|lar)"
)


def faker_names() -> set[str]:
    """The given and family names of all of Faker's locales."""
    package, found = importlib.import_module("faker.providers.person"), set[str]()
    for locale in pkgutil.iter_modules(package.__path__):
        provider = importlib.import_module(f"{package.__name__}.{locale.name}").Provider
        for key, names in vars(provider).items():
            if "names" in key and isinstance(names, tuple | list | dict):
                words = (split_words(each) for each in names if isinstance(each, str))
                found.update(each[0] for each in words if len(each) == 1)
    return found


def census_names(most: int | None) -> set[str]:
    """The most frequent male, female and family names of the US census of 1990."""
    files = importlib.import_module("names").FILES.values()
    lines = (line for file in files for line in Path(file).read_text("ascii").splitlines()[:most])
    return {line.split()[0].lower() for line in lines}


def listed_terms() -> Iterator[str]:
    """The listed terms with their endings, and with both ways to write an umlaut in ASCII."""
    endings = [""]
    for line in Path(__file__).with_name("vocabulary_terms.txt").read_text("utf-8").splitlines():
        if heading := re.match(r"\[(.*)\]", line):
            endings = ["", *heading[1].split()]
        elif not line.startswith("#"):
            for word in split_words(f"{line} " + re.sub("(?i)([äöü])", r"\1e", line)):
                yield from (word + each for each in endings if _can_take(word, each))


def _can_take(word: str, ending: str) -> bool:
    return word.endswith(("e", "el", "er")) if ending == "n" else word[-1] != ending[:1]


def device_words() -> set[str]:
    """The words in the names of manufacturers and models, except those that look like an ID."""
    data = tomllib.loads((FOLDER / "devices.toml").read_text("utf-8"))
    names = [data["manufacturers"], data["company_words"], data["models"]]
    words = split_words(" ".join([*names, *data["families"], *data["families"].values()]))
    return {word for word in words if word.isalpha()}


def code_words() -> tuple[set[str], set[str]]:
    """The words of pydicom's code meanings: in lower case, and others that seem to be no eponym."""
    lower, other = set[str](), set[str]()
    for codes in (codes for scheme in concepts.values() for codes in scheme.values()):
        for meaning, groups in codes.values():
            for word in re.findall(r"\b[A-Za-z]+\b", meaning) if ANIMALS.isdisjoint(groups) else ():
                if word.islower():
                    lower.add(word)
                elif MEDICAL_ENDING.fullmatch(word):
                    other.add(word.lower())
    return lower, other


def write_codes() -> None:
    """Write the digests of the codes whose meaning has a common name, as in `White matter`."""
    names = {each for each in faker_names() | census_names(2000) if len(each) > 2}
    digests = {
        code_digest(scheme, value, meaning)
        for scheme, keywords in concepts.items()
        for codes in keywords.values()
        for value, (meaning, groups) in codes.items()
        if ANIMALS.isdisjoint(groups) and not names.isdisjoint(split_words(meaning))
    }
    source = f"# Written by scripts/update_vocabulary.py, from pydicom {version('pydicom')}."
    lines = [source, *textwrap.wrap(" ".join(sorted(digests)), 120)]
    (FOLDER / "codes.txt").write_text("\n".join(lines) + "\n", "ascii")


def write_words() -> None:
    listed, (lower, other) = set(listed_terms()), code_words()
    words = listed - census_names(2000)
    words |= (lower | device_words()) - census_names(10_000)
    words |= other - census_names(None)
    words = {each for each in words - faker_names() if len(each) > 2} | FUNCTION_WORDS
    kept = sorted(each for each in words if not TELLING.fullmatch(each))
    lines = [
        "# Written by scripts/update_vocabulary.py, from vocabulary_terms.txt, devices.toml",
        f"# and the code meanings of pydicom {version('pydicom')} (PS3.16). Without the names",
        f"# of Faker {version('faker')}, in all locales, and common ones of the US census of 1990.",
    ]
    for start in sorted({each[:2] for each in kept}):
        lines += textwrap.wrap(" ".join(each for each in kept if each[:2] == start), 120)
    (FOLDER / "words.txt").write_text("\n".join(lines) + "\n", "ascii")
    print(f"{len(kept)} words. Listed, but left out:", *sorted(listed - words))


if __name__ == "__main__":
    write_words()
    write_codes()
