"""HL7 messages as a practice's software writes them, and a client that sends them."""

import socket
from itertools import count

ANNA = "PID|||4711^^^PRAXIS||Muster^Anna||19700101|F"

_control_ids = count(1)


def segment(name, fields):
    return "|".join([name, *(fields.get(n + 1, "") for n in range(max(fields)))])


def message(kind, *segments, control="", at="20270101120000", version="2.5.1", charset=""):
    control = control or next(_control_ids)
    header = f"MSH|^~\\&|PVS|PRAXIS|PACS||{at}||{kind}|{control}|P|{version}||||||{charset}"
    return "\r".join([header, *segments]) + "\r"


def order(code="NW", number="P1", *more, pid=ANNA, obr=None, **header):
    fields = {2: number, 4: "K1^Knee", 24: "MR", 27: "^^^299901310930"} | (obr or {})
    return message("ORM^O01", pid, f"ORC|{code}|{number}", segment("OBR", fields), *more, **header)


def result(*observations, pid=ANNA, obr=None):
    fields = {18: "A1", 25: "F", 32: "&Weber&Jan"} | (obr or {})
    observations = observations or ["OBX|1|TX|||No fracture."]
    return message("ORU^R01", pid, segment("OBR", fields), *observations)


def exchange(sock: socket.socket, text: str) -> str:
    """Send a message, and return its acknowledgement; empty if the connection has ended."""
    answer = b""
    try:
        sock.sendall(b"\x0b" + text.encode() + b"\x1c\r")
        while not answer.endswith(b"\x1c\r"):
            if not (chunk := sock.recv(4096)):
                return ""
            answer += chunk
    except ConnectionError:
        return ""
    return answer.decode()
