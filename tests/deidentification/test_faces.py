"""A volume waits unless a word names another body part, and none names the head."""

import pytest

from meshpacs.deidentification.faces import Part, named_part

HISTORIES = {
    Part.OTHER: (
        "CHEST | Thorax^01_Thorax_nativ (Adult) | Thorax 1.0 Br40 3",
        "CT CHEST W/O CONTRAST | AX LUNG 1.25mm | 5.1 Routine Chest Head First",
        "CT Thx/Abd KM | Abdomen kraniokaudal 3.0 | craniocaudal",
        "TDM TAP inj | Parenchyme",
        "Scanner thoracique | MEDIASTIN",
        "CHESTABDPELVIS",
        "KNEE | pd_tse_fs_sag",
        "MRT Knie re. | PDW_SPAIR",
        "IRM GENOU DT | SAG DP FS",
        "MR LWS | t2_tse_sag_384",
        "Neuro^L-Spine | Sag T2 FRFSE",
        "IRM rachis lombaire",
        "MRT Hüfte li | Hüftkopf cor",
        "MR hip | femoral head",
        "CT OSG3mm | Fuß",
        "IRM épaule G",
        "IRM main droite",
        "Cardiac MR | whole heart 3D",
        "mpMRT Prostata | Spectroscopy",
    ),
    Part.HEAD: (
        "CT Gesichtsschädel",
        "cMRT",
        "MRT Neurokranium",
        "CT Felsenbein",
        "DVT OK UK",
        "Stroke",
        "CT_HEAD",
        "IRM encéphale | 3D T1",
        "TDM crâne",
        "TDM cervico-thoracique",
        "TDM cou thorax",
        "CT Hals/Thorax/Abdomen",
        "NECKCHEST",
        "MRT HWS/BWS",
        "CSPINE | Shoulder",
        "Polytrauma | Thorax 2.0",
        "PET/CT FDG | CT Thorax",
        "TEP-TDM | Poumon",
        "Prostate staging | CT WB 3.0",
        "IRM corps entier | Bassin",
        "fMRI | right hand",
        "CTA supraaortal | Aortenbogen",
    ),
    Part.UNKNOWN: (
        "",
        "Neuro^Routine | t1_mprage_sag",
        "MRT Demenz | 3D FLAIR",
        "MRT Morbus Menière",
        "CT Bestrahlungsplanung | Darstellung",
        "Hippocampus cor",
        "C-arm 3D",
        "T2 spine",
        "Staging | main series",
    ),
}


@pytest.mark.parametrize(
    ("descriptions", "part"), [(text, part) for part, texts in HISTORIES.items() for text in texts]
)
def test_ordinary_descriptions_name_their_part(descriptions, part):
    assert named_part(descriptions.split("|")) is part
