"""A rule that would select or reach something else than it says is refused."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.features.forwarding.rules import check_keys, check_url


@pytest.mark.parametrize(
    "key",
    [
        "Modalty=CT", "CT", "Modality", "Modality=", "PatientName=Doe*", "PatientID=7", "KVP=120",
        "SOPInstanceUID=1.2", "StudyInstanceUID=1.2", "0009,1001=x", "StudyDate=soon",
        "Modality=CT|MR", "Modality=!SR", "SOPClassUID=*", "SOPClassUID=1.2.840.10008.5.1.4.1.2",
    ],
)  # fmt: skip
def test_a_key_must_select_series_and_name_no_patient(key):
    check_keys(["Modality=CT", "StudyDescription=*chest*", "BodyPartExamined=HEAD", "PatientSex=F"])
    with pytest.raises(LocalFault):
        check_keys([key])


@pytest.mark.parametrize(
    "url",
    ["http://ris.example/", "ftp://x/", "https:///", "https://x:y/", "https://[/", "https://x/ä"],
)
def test_a_wrong_address_is_refused_and_not_repeated(url):
    with pytest.raises(LocalFault) as refusal:
        check_url(f"{url}hush", allow_http=False)
    assert "hush" not in str(refusal.value)


def test_http_is_for_this_host_unless_it_is_allowed():
    check_url("http://localhost:9/hook", allow_http=False)
    check_url("http://ris.example/hook", allow_http=True)
