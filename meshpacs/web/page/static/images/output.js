/**
 * Saves or prints what pictures show, with their annotations, measurements and labels.
 *
 * Each picture is recorded in the audit log. A printout has up to 24, six to a page, and no videos or
 * PDFs.
 */

const SHARPNESS = 2; // pixels of the file for one of CSS
const BORDER = { x: 90, y: 24 }; // around the image, for the labels of measurements
const LINE = 18;
const STYLES = ["fill", "stroke", "stroke-width", "stroke-linejoin", "paint-order", "font-family", "font-size", "font-weight"];

const partOf = (element, name) => element.querySelector(`[data-part="${name}"]`);
/** Also those that a small pane hides. */
function linesOf(element, name) {
  const part = partOf(element, name);
  return (part.children.length ? [...part.children].map((line) => line.textContent) : part.textContent.split("\n")).filter(Boolean);
}

/** The part of the picture that has the image: [left, top, width, height] in CSS pixels. */
function boundsOf(picture, { clientWidth, clientHeight }) {
  const { columns, rows } = picture.drawnImage.format;
  const corners = [picture.toPicture([0, 0]), picture.toPicture([columns, rows])];
  const [[left, right], [top, bottom]] = [[BORDER.x, clientWidth], [BORDER.y, clientHeight]].map(
    ([border, size], axis) => {
      const ends = corners.map((corner) => corner[axis]);
      return [Math.max(Math.min(...ends) - border, 0), Math.min(Math.max(...ends) + border, size)];
    },
  );
  const isVisible = right > left && bottom > top;
  return isVisible ? [left, top, right - left, bottom - top] : [0, 0, clientWidth, clientHeight];
}

/** A layer of annotations as an image, which knows nothing of the page's style sheets. */
async function layerImage(svg) {
  const copy = svg.cloneNode(true);
  const [originals, copies] = [svg, copy].map((each) => [...each.querySelectorAll("*")]);
  originals.forEach((original, i) => {
    const style = getComputedStyle(original);
    for (const name of STYLES) copies[i].setAttribute(name, style.getPropertyValue(name));
  });
  for (const passing of copy.querySelectorAll(".cursor, .pointer")) passing.remove();
  copy.setAttribute("width", svg.clientWidth);
  copy.setAttribute("height", svg.clientHeight);
  const image = new Image();
  image.src = `data:image/svg+xml,${encodeURIComponent(new XMLSerializer().serializeToString(copy))}`;
  await image.decode();
  return image;
}

/** The picture as a JPEG file, with the patient above the image and the rest below it. */
async function pictureFile(picture, texts) {
  const { element } = picture;
  picture.cine.stop();
  await new Promise(requestAnimationFrame); // the labels are those of the drawn image then
  const state = partOf(element, "state"); // while an image loads, the one before has its number
  if (!picture.drawnImage || !state.hidden) throw new Error(state.textContent);
  const [left, top, width, height] = boundsOf(picture, element);
  const above = ["who", "side", "marker"].flatMap((name) => linesOf(element, name));
  const labels = ["key", "place", "slice", "look"].map((name) => linesOf(element, name).join(" · "));
  const below = [...labels, picture.measurements.caveat, texts.not_for_diagnosis].filter(Boolean);
  const edges = ["left", "right", "top", "bottom"].map((side) => partOf(element, side).textContent);
  const layers = [...element.querySelectorAll(".annotations svg")].map(layerImage);
  const start = (above.length + 1) * LINE;
  const canvas = new OffscreenCanvas(SHARPNESS * width, SHARPNESS * (start + height + (below.length + 1) * LINE));
  const context = canvas.getContext("2d", { alpha: false });
  context.scale(SHARPNESS, SHARPNESS);
  context.save();
  context.translate(-left, start - top);
  context.rect(left, top, width, height);
  context.clip();
  picture.drawOn(context);
  Object.assign(context, { shadowColor: "#000", shadowBlur: 4 });
  for (const layer of await Promise.all(layers)) context.drawImage(layer, 0, 0);
  context.restore();
  const font = `13px ${getComputedStyle(element).fontFamily}`;
  Object.assign(context, { font, fillStyle: "#e6ebee", textBaseline: "middle" });
  const write = (lines, y) => lines.forEach((line, i) => context.fillText(line, 12, y + (i + 1) * LINE, width - 24));
  write(above, 0);
  write(below, start + height);
  const places = [[16, height / 2], [width - 16, height / 2], [width / 2, 10], [width / 2, height - 10]];
  Object.assign(context, { textAlign: "center", shadowColor: "#000", shadowBlur: 4 });
  places.forEach(([x, y], i) => context.fillText(edges[i], x, start + y));
  return canvas.convertToBlob({ type: "image/jpeg", quality: 0.95 });
}

/** Let the browser save a file. */
export function saveFile(blob, name) {
  const href = URL.createObjectURL(blob);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

export async function savePicture(picture, texts) {
  const { study, series, index } = picture;
  const name = [study.contents.day.split(" ")[0], series.modality, index + 1].filter(Boolean).join(" ");
  saveFile(await pictureFile(picture, texts), `${name}.jpg`); // it names no patient
}

/** The element that prints a picture, or the report or ECG in its place. Each names its patient. */
export async function printedPart(picture, texts) {
  if (picture.hasImages) {
    const image = Object.assign(new Image(), { src: URL.createObjectURL(await pictureFile(picture, texts)) });
    await image.decode();
    return image;
  }
  const [part, heading] = ["section", "p"].map((name) => document.createElement(name));
  heading.textContent = [...linesOf(picture.element, "who"), texts.not_for_diagnosis].join(" · ");
  part.append(heading, partOf(picture.element, "document").firstChild.cloneNode(true));
  const keyImages = partOf(picture.element, "document").querySelectorAll("canvas"); // their clones are empty
  part.querySelectorAll("canvas").forEach((copy, i) => copy.getContext("2d").drawImage(keyImages[i], 0, 0));
  return part;
}

/** Print the images of `printedPart`, up to six on a page, and then the documents. `note` says what is left out. */
export function printParts(parts, note) {
  const images = parts.filter((part) => part instanceof Image);
  const sheet = Object.assign(document.createElement("div"), { className: "printed" });
  const grid = Object.assign(document.createElement("div"), { className: "films" });
  grid.style.setProperty("--columns", images.length > 2 ? 2 : 1);
  grid.style.setProperty("--rows", images.length > 4 ? 3 : Math.min(images.length, 2));
  grid.append(...images);
  sheet.append(...(images.length ? [grid] : []), ...parts.filter((part) => !images.includes(part)));
  if (note) sheet.firstChild.prepend(Object.assign(document.createElement("p"), { className: "left-out", textContent: note }));
  document.querySelector(".printed")?.remove();
  document.body.append(sheet);
  const remove = () => {
    sheet.remove();
    for (const { src } of images) URL.revokeObjectURL(src);
  };
  addEventListener("afterprint", remove, { once: true });
  print();
}
