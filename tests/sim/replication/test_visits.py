"""Patients' visits as the demand for studies."""

import numpy as np
import pytest

from meshpacs_sim.replication.calendar import Calendar
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.replication.studies import Studies


def visits(**values):
    """The studies, and the hour, clinic and study of each request."""
    table = CopiesTable(days=60, studies_a_day=10, demand="visits", return_days=2, **values)
    calendar = Calendar(table, None, 6, seed=1)
    studies = Studies(table, calendar, seed=1)
    rows = [
        (hour, *request)
        for hour in range(calendar.hours)
        for request in zip(*studies.requests(hour), strict=True)
    ]
    return studies, *np.array(rows).T


@pytest.mark.parametrize("priors", [1, 3])
def test_a_study_is_opened_at_the_next_visits_of_its_patient(priors):
    studies, hours, _, opened = visits(priors=priors)
    assert (opened < studies.starts[hours]).all()
    assert np.bincount(opened).max() == priors
    assert len(set(opened)) / len(studies) == pytest.approx(0.65, abs=0.05)  # some are not back yet


def test_the_latest_priors_are_those_that_a_visit_with_one_prior_opens():
    def requested(kind, priors):
        studies, hours, _, opened = visits(priors=priors)
        masks = [studies.kinds(studies.requests(hour), hour)[kind] for hour in np.unique(hours)]
        return opened[np.concatenate(masks)].tolist()

    assert requested("latest", priors=3) == requested("rare", priors=1) != []


def test_a_patient_visits_at_most_three_clinics():
    _, _, clinics, opened = visits(priors=20, elsewhere_percent=70)
    _, studies_of_users = np.unique((clinics, opened), axis=1)
    assert np.bincount(studies_of_users).max() == 3


def test_patients_who_stay_at_their_clinic_need_no_study_of_another():
    studies, _, clinics, opened = visits(elsewhere_percent=0)
    assert (studies.origins[opened] == clinics).all()
