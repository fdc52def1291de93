"""Reproducible random numbers: each is a function of seed, node, purpose and counter.

So one more number for one purpose changes none of another, and the simulator's compiled code gets
the same numbers in any order (PROTOCOL 6.1). Each of the four words is mixed in by SplitMix64's
finalizer (Steele, Lea, Flood 2014).
"""

import hashlib

_MASK = (1 << 64) - 1
_GOLDEN = 0x9E3779B97F4A7C15


def mix(state: int) -> int:
    """Apply SplitMix64's output function to one 64-bit word."""
    state = (state + _GOLDEN) & _MASK
    state = ((state ^ (state >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    state = ((state ^ (state >> 27)) * 0x94D049BB133111EB) & _MASK
    return state ^ (state >> 31)


def word(text: bytes) -> int:
    """Return a name as a 64-bit word: the first 8 bytes of its SHA-256, big-endian."""
    return int.from_bytes(hashlib.sha256(text).digest()[:8], "big")


def draw(seed: int, node: int, purpose: int, counter: int) -> int:
    """Return the 64-bit random number for these four words."""
    return mix(stream(seed, node, purpose) ^ counter)


def stream(seed: int, node: int, purpose: int) -> int:
    """Return the part of `draw` that is the same for all counters."""
    return mix(mix(mix(seed & _MASK) ^ node) ^ purpose)


class Draws:
    """The random numbers of one node, with a counter for each purpose."""

    def __init__(self, seed: int, node: bytes) -> None:
        self._seed = seed
        self._node = word(node)
        self._purposes: dict[str, int] = {}
        self._counters: dict[str, int] = {}

    def bits(self, purpose: str) -> int:
        """Return the next 64-bit number for this purpose."""
        counter = self._counters.get(purpose, 0)
        self._counters[purpose] = counter + 1
        if purpose not in self._purposes:
            self._purposes[purpose] = stream(self._seed, self._node, word(purpose.encode()))
        return mix(self._purposes[purpose] ^ counter)

    def below(self, purpose: str, bound: int) -> int:
        """Return a number from 0 to bound - 1. Its bias is below bound / 2^64."""
        return (self.bits(purpose) * bound) >> 64
