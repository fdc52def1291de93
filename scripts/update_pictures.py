"""Makes the pictures of the web page in docs/pictures, from the demo's clinics.

Needs Chromium.
"""

import io
import shutil
from pathlib import Path

import pydicom
from PIL import Image
from playwright.sync_api import Browser, Page, expect, sync_playwright
from pydicom.uid import generate_uid

import demo
from testbed.demo_studies import CURRENT, HARBOUR, NOW, PRIOR, TUMOUR_MM
from testbed.nodes import NodeProcess, script_folder

PICTURES = Path(__file__).parent.parent / "docs" / "pictures"


def take(page: Page, name: str, *parts: str, margin_px: int = 12) -> None:
    """Save a screenshot, cropped to the elements that the selectors `parts` find, if any.

    It is reduced to 256 colours, because the pictures are part of the wheel.
    """
    page.mouse.move(0, 0)
    page.wait_for_timeout(5000)  # for other clinics' answers, and for the slices that follow
    picture = Image.open(io.BytesIO(page.screenshot())).convert("RGB")
    if parts:
        boxes = [box for each in parts if (box := page.locator(each).first.bounding_box())]
        left = max(min(box["x"] for box in boxes) - margin_px, 0)
        top = max(min(box["y"] for box in boxes) - margin_px, 0)
        right = min(max(box["x"] + box["width"] for box in boxes) + margin_px, picture.width)
        bottom = min(max(box["y"] + box["height"] for box in boxes) + margin_px, picture.height)
        picture = picture.crop((left, top, right, bottom))
    reduced = picture.quantize(method=Image.Quantize.MAXCOVERAGE, kmeans=1)
    reduced.save(PICTURES / f"{name}.png", optimize=True)


def sign_in(browser: Browser, node: NodeProcess) -> Page:
    page = browser.new_page(base_url=demo.web_address(node), locale="en-GB")
    password = demo.add_doctor(node)
    page.goto("/sign-in")
    page.fill("[name=name]", demo.USER)
    page.fill("[name=password]", password)
    page.press("[name=password]", "Enter")
    page.wait_for_url("**/studies*")
    return page


def write_further_study(file: Path, **attributes: str) -> Path:
    """Write a study of one image for the patient of `CURRENT`, except for these attributes."""
    data = pydicom.dcmread(pydicom.examples.get_path("ct"))
    del data[0x0010_0000:0x0010_FFFF]
    data.SpecificCharacterSet = "ISO_IR 192"
    data.PatientName = CURRENT.name
    data.PatientID = CURRENT.patient_id
    data.PatientBirthDate = CURRENT.born
    data.StudyDate = f"{NOW:%Y%m%d}"
    data.StudyTime = f"{NOW:%H%M}00"
    data.StudyDescription = "Thoracic spine"
    data.StudyInstanceUID = generate_uid()
    data.update(attributes)
    data.save_as(file)
    return file


def take_query(page: Page) -> None:
    """The drawing of a test query."""
    page.set_viewport_size({"width": 1100, "height": 900})
    page.goto("/mesh")
    page.get_by_role("button", name="Query").click()
    page.wait_for_url("**/result/*")
    take(page, "page-query", "#drawing", margin_px=2)


def take_doctors_views(page: Page) -> None:
    """The viewer with a prior, and the draft of a report."""
    panes = page.locator(".picture canvas:visible")
    page.set_viewport_size({"width": 1366, "height": 768})
    page.goto(f"/images/{CURRENT.uid}?with={PRIOR.uid}")
    expect(panes).to_have_count(2, timeout=30_000)
    take(page, "page-images")
    page.goto(f"/images/{CURRENT.uid}")
    expect(panes).to_have_count(1, timeout=30_000)
    page.click("#report-toggle")
    page.fill(
        "#report-text",
        f"Findings: the round lesion has grown from {TUMOUR_MM[PRIOR]} to {TUMOUR_MM[CURRENT]} mm."
        "\n\nThis report is an invented example.",
    )
    page.click("#report-mark")
    take(page, "page-report")


def take_receptions_views(page: Page, node: NodeProcess, folder: Path) -> None:
    """Priors, the schedule, an upload, and a mistyped Patient ID, which stays in the archive."""
    page.set_viewport_size({"width": 1280, "height": 900})
    page.goto(f"/patients/{CURRENT.uid}")
    take(page, "page-priors", ".patient-head", ".possible-patient")
    page.goto("/scheduled")
    take(page, "page-scheduled", ".patient-head", "table.scheduled")
    page.goto("/upload")
    cd = write_further_study(folder / "cd.dcm", PatientID="88120", InstitutionName="City Hospital")
    page.set_input_files("input[multiple]", cd)
    page.locator("#question [name=same]").first.check()
    take(page, "page-upload", "#question", margin_px=2)
    node.import_files(write_further_study(folder / "mistyped.dcm", PatientName="Müller^Peter"))
    page.goto("/todo")
    take(page, "page-todo", "h1", ".entries:has(.doubt)")


def main() -> None:
    """Start the clinics, and sign in at the first."""
    with (
        script_folder("pictures") as folder,
        demo.running_clinics(folder) as clinics,
        sync_playwright() as driver,
    ):
        first = clinics[HARBOUR]
        demo.schedule(first)
        demo.show_popular(clinics)
        browser = driver.chromium.launch(
            executable_path=shutil.which("chromium"),
            args=["--disable-lcd-text"],  # coloured edges of letters would use up the palette
        )
        page = sign_in(browser, first)
        take(page, "page-studies")
        take_query(page)
        first.run("patient", "confirm", "--yes", CURRENT.uid, PRIOR.uid)
        take_doctors_views(page)
        take_receptions_views(page, first, folder)


if __name__ == "__main__":
    main()
