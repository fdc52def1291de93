// A review: saves each tick at once, and lets the pointer draw a mask.

import { post, say, sendWith, showError } from "./forms.js";

function saveTicks(form) {
  const [saveButton, allButton] = form.querySelectorAll("button");
  const unsaved = new Set();
  let saving = Promise.resolve();

  async function send() {
    const sent = [...unsaved].map((box) => [box, box.checked]);
    if (!sent.length) return;
    const body = new URLSearchParams(sent.map(([box, checked]) => [checked ? "tick" : "shown", box.value]));
    try {
      say(form, "status", (await post(form, form.action, body)).status);
      for (const [box, checked] of sent) if (box.checked === checked) unsaved.delete(box);
      saveButton.hidden = true;
    } catch (error) {
      showError(form, error);
      saveButton.hidden = false;
    }
  }
  function save(...boxes) {
    for (const box of boxes) unsaved.add(box);
    return (saving = saving.then(send));
  }

  sendWith(form, () => save());
  saveButton.hidden = true;
  allButton.hidden = false;
  form.addEventListener("change", ({ target }) => save(target));
  allButton.addEventListener("click", () => {
    const boxes = form.querySelectorAll("[type=checkbox]");
    for (const box of boxes) box.checked = true;
    save(...boxes);
  });
  // Nothing is released while the node has other ticks than the page shows.
  addEventListener("submit", async (event) => {
    if (!unsaved.size || event.target === form) return;
    event.preventDefault();
    event.stopPropagation();
    await save();
    if (unsaved.size) saveButton.focus();
    else event.target.requestSubmit(event.submitter);
  }, true);
}

function drawMasks(form) {
  const fields = [...form.elements.box];
  const preview = (box) => {
    for (const rect of document.querySelectorAll("rect.new")) {
      ["x", "y", "width", "height"].forEach((name, index) => rect.setAttribute(name, Math.max(box[index], 0) || 0));
    }
  };
  form.addEventListener("input", () => preview(fields.map((field) => field.value)));
  for (const button of form.querySelectorAll("[name=remove]")) {
    for (const type of ["focus", "pointerenter"]) button.addEventListener(type, () => preview(button.value.split(" ")));
  }
  for (const svg of document.querySelectorAll(".review-pictures svg")) {
    const { width, height } = svg.viewBox.baseVal;
    const within = (value, most) => Math.round(Math.min(Math.max(value, 0), most));
    const at = ({ clientX, clientY }) => {
      const { x, y } = new DOMPoint(clientX, clientY).matrixTransform(svg.getScreenCTM().inverse());
      return [within(x, width), within(y, height)];
    };
    svg.onpointerdown = (down) => {
      if (down.button) return;
      down.preventDefault();
      svg.setPointerCapture(down.pointerId);
      const [x0, y0] = at(down);
      const box = (event) => {
        const [x, y] = at(event);
        return [Math.min(x, x0), Math.min(y, y0), Math.abs(x - x0), Math.abs(y - y0)];
      };
      svg.onpointermove = (move) => preview(box(move));
      svg.onlostpointercapture = () => { svg.onpointermove = svg.onpointerup = null; };
      svg.onpointerup = (up) => {
        const drawn = box(up);
        if (!drawn[2] || !drawn[3]) return;
        fields.forEach((field, index) => { field.value = drawn[index]; });
        form.requestSubmit();
      };
    };
  }
}

document.querySelectorAll("[data-words]").forEach(saveTicks);
document.querySelectorAll("[data-mask]").forEach(drawMasks);
