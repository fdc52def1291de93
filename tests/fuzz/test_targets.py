"""Readers of plain bytes accept valid input, and accept or refuse what is near it."""

from random import Random

import pytest

from meshpacs.mesh.protocol.messages import MESSAGES
from tests.fuzz.fuzzer import Report, run_block
from tests.fuzz.mutations import mutate_message
from tests.fuzz.samples import messages, sample_mesh
from tests.fuzz.targets import READERS, samples

SEED = 3


def test_there_is_a_sample_of_each_type_of_message():
    assert {type(message) for message in messages(sample_mesh())} == set(MESSAGES.values())


@pytest.mark.parametrize("name", READERS)
def test_valid_input_is_accepted(name):
    for data in samples(name):
        READERS[name](data)


@pytest.mark.parametrize("name", READERS)
def test_mutated_input_is_accepted_or_refused(node, name):
    report = Report()
    run_block(node, name, SEED, 0, 200, report)
    assert report.findings == [], f"seed {SEED}"


def test_the_same_seed_makes_the_same_mutations_and_another_one_does_not():
    sample = samples("codec")[5]
    mutated = [[mutate_message(sample, Random(seed)) for _ in range(3)] for seed in (1, 1, 2)]
    assert mutated[0] == mutated[1] != mutated[2]
