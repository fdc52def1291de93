"""`AnyOf`: the union of several collections of studies."""

from collections.abc import Collection, Iterable, Iterator
from collections.abc import Set as AbstractSet
from typing import TypeVar

T = TypeVar("T")


class AnyOf(AbstractSet[str]):
    """The studies that are in any of several collections. None is copied, as one may be huge."""

    def __init__(self, *parts: Collection[str]) -> None:
        self.parts = parts

    @classmethod
    def _from_iterable(cls, studies: Iterable[T]) -> set[T]:
        return set(studies)

    def __contains__(self, study_uid: object) -> bool:
        for part in self.parts:  # noqa: SIM110 - a generator takes several times as long
            if study_uid in part:
                return True
        return False

    def __bool__(self) -> bool:
        return any(self.parts)

    def __iter__(self) -> Iterator[str]:
        for at, part in enumerate(self.parts):
            earlier = AnyOf(*filter(None, self.parts[:at]))
            yield from (uid for uid in part if uid not in earlier) if earlier else part

    def __len__(self) -> int:
        return sum(1 for _ in self)
