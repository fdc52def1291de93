"""Generates a day of a hospital's HL7 feed, in which only some orders are for imaging."""

from random import Random

from tests.features.practice_software.hl7.messages import message, segment

IMAGING = (
    ("CT", "CT head"),
    ("NMR", "Knee left"),
    ("RUS", "Abdomen"),
    ("RAD", "MRI spine"),
    ("CR", "Chest"),
)


def hospital_day(seed, messages, orders):
    """So many messages, of which `orders` place an imaging order that is not cancelled."""
    random, patients = Random(seed), max(1, messages // 8)

    def pid(n):
        return f"PID|||{n:09}^^^SSA^SS~H{n}^^^HIS^MR||Family{n}^Given{n}||19{50 + n % 50}0203|F"

    def imaging(n, patient):
        section, text = random.choice(IMAGING)
        obr = segment(
            "OBR", {2: f"I{n}", 4: f"C{n % 9}^{text}", 13: "Pain", 18: f"A{n}", 24: section}
        )
        kind = random.choice(["ORM^O01", "OMG^O19"])
        later = random.choice(["XO|I{}", "SC|I{}|||IP", "SC|I{}|||CM"]).format(n)
        return [
            message(kind, patient, "PV1||I", f"ORC|{each}", obr) for each in (f"NW|I{n}", later)
        ]

    def other(n, patient):
        lab = segment(
            "OBR", {2: f"L{n}", 4: "58410-2^Hemogram^LN", 24: random.choice(["HM", "LAB"])}
        )
        event = random.choice(
            ["A01", "A02", "A03", "A04", "A05", "A06", "A08", "A11", "A13", "A28", "A31"]
        )
        visit = f"SCH|S{n}|||||^Follow-up visit|||||^^^203701310930"
        order, document = ("ORM^O01", patient), f"TXA|1|DS{'|' * 10}T{n}"
        scripts = {
            10: [(f"ADT^{event}", patient, "PV1||I|W3^12")],
            4: [(*order, f"ORC|NW|L{n}", lab), ("ORU^R01", patient, lab, "OBX|1|NM|^Hb||13|g/dl")],
            2: [("DFT^P03", patient), ("BAR^P01", patient), ("RDE^O11", patient, "RXE|1")],
            1.5: [(*order, f"ORC|NW|D{n}", "RXO|^Ibuprofen"), (*order, f"ORC|DC|D{n}")],
            1: [("SIU^S12", visit, patient), ("SIU^S15", visit, patient)],
            0.9: [("MDM^T02", patient, document, "OBX|1|TX|||Discharged in good health.")],
            0.8: [("OML^O21", patient, lab), ("VXU^V04", patient), ("MFN^M02", "MFI|STF")],
            0.3: [("ADT^A40", patient, f"MRG|T{n}^^^HIS^MR"), ("ADT^A34", patient, f"MRG|U{n}")],
        }
        return [message(*each) for each in random.choices([*scripts.values()], [*scripts])[0]]

    threads = [imaging(n, pid(random.randrange(patients))) for n in range(orders)]
    left = messages - 2 * orders
    while left:
        threads.append(other(left, pid(random.randrange(patients)))[:left])
        left -= len(threads[-1])
    turns = [thread for thread in threads for _ in thread]
    random.shuffle(turns)
    return [thread.pop(0) for thread in turns]
