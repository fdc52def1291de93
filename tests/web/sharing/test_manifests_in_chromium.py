"""What a browser accepts as signed by a clinic, in Chromium."""

import base64
import zlib
from pathlib import Path

import msgpack
import pytest

import meshpacs
from meshpacs.common.ids import Digest, MeshId
from meshpacs.common.instances import InstanceEntry
from meshpacs.mesh.fetching.manifest import MANIFEST_CONTEXT, draft, write_body
from meshpacs.mesh.membership.keys import Identity

pytestmark = [pytest.mark.slow, pytest.mark.live]

STATIC = Path(meshpacs.__file__).parent / "web" / "page" / "static"
MESH = MeshId(b"m" * 32)
SYNTAX = "1.2.840.10008.1.2.1"
NORD, SUED = (Identity.create(bytes([number]) * 64) for number in (1, 2))

CHECK = """async ([clinic, packed, uid, syntax, root]) => {
  const { Manifests } = await import("/sharing/manifests.js");
  const bytes = packed && Uint8Array.from(atob(packed), (letter) => letter.charCodeAt(0));
  const send = async () => new Response(bytes, { status: bytes ? 200 : 404 });
  let signers = [];
  const manifests = new Manifests(clinic, send, "refused", (all) => (signers = all));
  const stored = Promise.resolve({ content: root && { root }, syntax });
  return manifests.check({ uid }, stored).then(() => signers, ({ message }) => message);
}"""


def image(number: int) -> InstanceEntry:
    """An image of a study, with a size that needs a number of another length."""
    uid, root = f"1.2.3.{number}", Digest(bytes([number]) * 32)
    return InstanceEntry(uid, "1.2.840.1", "1.2.3", "CT", SYNTAX, 100 ** (number % 7), root)


IMAGES = tuple(map(image, range(1, 30)))


def signed(by: Identity, *images: InstanceEntry, origin: Identity | None = None) -> list[bytes]:
    """A manifest that lists these images, and its signature."""
    manifest = draft((origin or by).node, "1.2", images, roster_head=Digest(bytes(32)))
    body = write_body(manifest)
    return [body, by.sign(MANIFEST_CONTEXT, MESH, body)]


def answer(*signers: tuple[str, Identity, list[bytes]]) -> bytes:
    """What a clinic sends."""
    packed = [[name, by.chain, msgpack.packb(manifest)] for name, by, manifest in signers]
    return msgpack.packb([MESH, packed])


@pytest.fixture
def check(chromium):
    """A function that checks an image with the page's script."""
    page = chromium.new_page()

    def serve(route):
        file = STATIC / route.request.url.removeprefix("http://localhost/")
        route.fulfill(body=file.read_text() if file.suffix else "", content_type="text/javascript")

    page.route("**/*", serve)
    page.goto("http://localhost/")

    def run(packed, which=IMAGES[0], syntax=SYNTAX):
        data = packed and base64.b64encode(zlib.compress(packed)).decode()
        root = which and which.root.hex()
        uid = which.sop_uid if which else ""
        return page.evaluate(CHECK, [NORD.node.hex()[:16], data, uid, syntax, root])

    run.page = page
    yield run
    page.close()


def test_images_that_the_clinic_of_the_link_has_signed_are_accepted(check) -> None:
    packed = answer(("Nord", NORD, signed(NORD, *IMAGES)))
    for each in IMAGES:
        assert check(packed, each) == [{"name": "Nord", "isOwn": True}]


def test_another_clinics_images_are_known_by_what_the_clinic_of_the_link_says(check) -> None:
    own, other = signed(NORD, IMAGES[0]), signed(SUED, *IMAGES[:2])
    packed = answer(("Süd", SUED, other), ("Nord", NORD, own))
    assert check(packed, IMAGES[0]) == [{"name": "Nord", "isOwn": True}]
    assert check(packed, IMAGES[1]) == [{"name": "Süd", "isOwn": False}]


def test_an_image_with_another_root_or_syntax_than_the_signed_one_is_refused(check) -> None:
    packed = answer(("Nord", NORD, signed(NORD, *IMAGES)))
    assert check(packed, IMAGES[0]._replace(root=IMAGES[1].root)) == "refused"
    assert check(packed, IMAGES[0]._replace(sop_uid="1.2.3.99")) == "refused"
    assert check(packed, syntax="1.2.840.10008.1.2.4.50") == "refused"


def test_a_changed_manifest_or_signature_is_refused(check) -> None:
    body, signature = signed(NORD, *IMAGES)
    other = body.replace(IMAGES[0].root, IMAGES[1].root)
    for changed in (
        [other, signature],
        [body, signature[::-1]],
        [body, b""],
        [body[:-1], signature],
    ):
        which = IMAGES[0] if changed[0] != other else IMAGES[0]._replace(root=IMAGES[1].root)
        assert check(answer(("Nord", NORD, changed)), which) == "refused"
    assert check(answer()) == "refused"


def test_a_manifest_that_is_signed_with_another_clinics_key_is_refused(check) -> None:
    forged = signed(SUED, *IMAGES, origin=NORD)
    assert check(answer(("Nord", NORD, forged))) == "refused"
    assert check(answer(("Nord", SUED, forged))) == "refused"


def test_something_else_that_a_clinic_has_signed_is_no_manifest(check) -> None:
    body, _ = signed(NORD, *IMAGES)
    manifest = msgpack.packb([body, NORD.sign(MANIFEST_CONTEXT, MESH, b"x" + body)])
    packed = msgpack.packb([MESH + b"x", [["Nord", NORD.chain, manifest]]])
    assert check(packed) == "refused"


def test_what_a_clinic_has_signed_stays_valid_when_its_keys_change(check) -> None:
    renewed = NORD.rotated(b"3" * 64).rotated(b"4" * 64)
    for signer in (NORD, renewed):
        packed = answer(("Nord", renewed, signed(signer, *IMAGES)))
        assert check(packed) == [{"name": "Nord", "isOwn": True}]
    outsider = SUED.rotated(b"5" * 64)
    chain = (NORD.chain[0], outsider.chain[1])
    manifest = msgpack.packb(signed(outsider, *IMAGES, origin=NORD))
    packed = msgpack.packb([MESH, [["Nord", chain, manifest]]])
    assert check(packed) == "refused", "the earlier key has not signed the later one"


def test_nobody_has_signed_what_no_manifest_can_prove(check) -> None:
    packed = answer(("Nord", NORD, signed(NORD, *IMAGES)))
    assert check(packed, None) == [None], "a frame that the clinic has taken out of its image"
    assert check(None) == [], "an older clinic sends no manifests"
    check.page.evaluate("() => { crypto.subtle.generateKey = () => Promise.reject(new Error()); }")
    assert check(packed, IMAGES[0], "1.2") == [], "an older browser cannot verify them"
