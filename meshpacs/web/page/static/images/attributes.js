/** Reads DICOM JSON (PS3.18 F): what an image is, and how it should be shown. */

const FUNCTIONAL_GROUPS = { shared: "52009229", perFrame: "52009230" };

/** All values of an attribute; empty if there are none. */
export function values(document, tag) {
  return document?.[tag]?.Value ?? [];
}

/** The first value as text. */
export function text(document, tag) {
  const value = values(document, tag)[0];
  return value === null || value === undefined ? "" : String(value.Alphabetic ?? value).trim();
}

/** All values as numbers; empty if one of them is none. */
export function numbers(document, tag) {
  const found = values(document, tag).map((value) => (value === null ? NaN : Number(value)));
  return found.every(Number.isFinite) ? found : [];
}

/** The first value as a number, or the default. */
export function number(document, tag, standard = 0) {
  return numbers(document, tag)[0] ?? standard;
}

/** The items of a sequence. */
export function items(document, tag) {
  return values(document, tag).filter((item) => item !== null);
}

/** The meaning of a code. */
export const meaning = (item) => text(item, "00080104") || text(item, "00080100");

/** The texts in an image's own Graphic Annotation Sequence, where some devices put the side marker. */
export function markerText(document) {
  const objects = items(document, "00700001").flatMap((annotation) => items(annotation, "00700008"));
  const texts = objects.map((object) => text(object, "00700006").replace(/\s+/g, " "));
  return [...new Set(texts)].filter(Boolean).join(" · ");
}

export const isPrivate = (tag) => parseInt(tag.slice(0, 4), 16) % 2 === 1;

/** The images that an entry of a report names: {uid, frames}; no frames: all. */
export function referencesIn(entry) {
  const references = text(entry, "0040A040") === "IMAGE" ? items(entry, "00081199") : [];
  return references.map((item) => ({ uid: text(item, "00081155"), frames: numbers(item, "00081160") }));
}

/** The attributes of one frame (the first is 1), with those of its functional groups at the top. */
export function ofFrame(document, frame) {
  const groups = [items(document, FUNCTIONAL_GROUPS.shared)[0]];
  groups.push(items(document, FUNCTIONAL_GROUPS.perFrame)[frame - 1]);
  const merged = { ...document };
  for (const group of groups) {
    for (const [tag, attribute] of Object.entries(group ?? {})) {
      if (attribute.vr === "SQ" && !isPrivate(tag)) Object.assign(merged, attribute.Value?.[0]);
    }
  }
  return merged;
}

/** The views of mammography (PS3.16 CID 4014), by their codes in SNOMED CT and SNOMED RT. */
const VIEWS = {
  CC: ["399162004", "R-10242"],
  MLO: ["399368009", "R-10226"],
  ML: ["399260004", "R-10224"],
  LM: ["399352003", "R-10228"],
  LMO: ["399099002", "R-10230"],
  FB: ["399196006", "R-10244"],
  XCCL: ["399192008", "R-1024A"],
  XCCM: ["399101009", "R-1024B"],
  SIO: ["399188001", "R-102D0"],
  ISO: ["441555000", "R-40AAA"],
};

/** Laterality and view, such as "R MLO" or "PA", with the view's modifiers. */
export function sideAndView(document) {
  const side = ["00209072", "00200062", "00200060"].map((tag) => text(document, tag).toUpperCase()).find(Boolean);
  const coded = items(document, "00540220")[0];
  const isBreast = text(document, "00080060") === "MG";
  const short = isBreast && Object.keys(VIEWS).find((view) => VIEWS[view].includes(text(coded, "00080100")));
  const view = short || text(document, "00185101") || meaning(coded);
  const modifiers = items(coded, "00540222").map(meaning);
  return [{ R: "R", L: "L", B: "R+L" }[side], view, ...modifiers].filter(Boolean).join(" ");
}

/** The echo time in milliseconds; undefined if there is none. */
export const echoTime = (document) => numbers(document, "00189082")[0] ?? numbers(document, "00180081")[0];

/** Where vendors put the b-value: group, private creator and element. */
const PRIVATE_B_VALUES = [
  ["0019", "SIEMENS MR HEADER", "0C"],
  ["0043", "GEMS_PARM_01", "39"],
];

/** The first number of a private attribute with the VR IS, even if its VR is unknown. */
function privateNumber(document, group, creator, element) {
  const written = (tag) => text(document, tag) || new TextDecoder().decode(inlineBytes(document[tag]) ?? undefined);
  const block = ["10", "11", "12", "13"].find((each) => written(`${group}00${each}`).trim() === creator);
  return block ? parseInt(written(group + block + element), 10) : NaN;
}

/** The diffusion b-value in s/mm²; undefined if there is none. GE may add a thousand million. */
export function bValue(document) {
  const own = PRIVATE_B_VALUES.map((place) => privateNumber(document, ...place) % 1e9);
  return numbers(document, "00189087")[0] ?? own.find(Number.isFinite);
}

const LOSSY = /^1\.2\.840\.10008\.1\.2\.4\.(5[01]|81)$/;

/** Whether an image has ever been compressed with loss. `syntax` is the present transfer syntax. */
export const isLossy = (document, syntax) => text(document, "00282110") === "01" || LOSSY.test(syntax);

/**
 * The display shutter (PS3.3 C.7.6.11): {shapes, level}; null if there is none. A shape is {circle} or
 * {corners}, in columns and rows from the image's corner. `level` is the grey outside, up to 255.
 */
export function shutter(document) {
  const [left, right, top, bottom] = ["02", "04", "06", "08"].map((element) => numbers(document, `001816${element}`)[0]);
  const [row, column] = numbers(document, "00181610");
  const vertices = numbers(document, "00181620");
  const all = {
    RECTANGULAR: { corners: [[left - 1, top - 1], [right, top - 1], [right, bottom], [left - 1, bottom]] },
    CIRCULAR: { circle: [column - 0.5, row - 0.5, number(document, "00181612") || NaN] },
    POLYGONAL: { corners: vertices.flatMap((y, i) => (i % 2 ? [] : [[vertices[i + 1] - 0.5, y - 0.5]])) },
  };
  const isEmpty = { RECTANGULAR: !(left < right && top < bottom), POLYGONAL: vertices.length < 6 };
  const shapes = values(document, "00181600")
    .filter((name) => Object.hasOwn(all, name) && !isEmpty[name])
    .map((name) => all[name])
    .filter(({ corners, circle }) => (circle ?? corners.flat()).every(Number.isFinite));
  return shapes.length ? { shapes, level: number(document, "00181622") / 257 } : null;
}

/** Whether an instance has pixels. MR spectroscopy, for example, has rows and columns without them. */
export const hasPixels = (document) => ["7FE00008", "7FE00009", "7FE00010"].some((tag) => tag in document);

/** How the pixels of an image are stored (PS3.3 C.7.6.3). */
export function pixelFormat(document) {
  const bitsAllocated = number(document, "00280100", 16);
  const bitsStored = Math.min(number(document, "00280101", bitsAllocated), bitsAllocated);
  const photometric = text(document, "00280004");
  const samples = number(document, "00280002") || (/^(RGB|YBR)/.test(photometric) ? 3 : 1);
  return {
    rows: number(document, "00280010"),
    columns: number(document, "00280011"),
    samples,
    photometric: photometric || (samples === 1 ? "MONOCHROME2" : "RGB"),
    inverted: photometric === "MONOCHROME1" || (samples === 1 && photometric !== "PALETTE COLOR" && text(document, "20500020") === "INVERSE"),
    planar: number(document, "00280006") === 1,
    bitsAllocated,
    bitsStored,
    highBit: number(document, "00280102", bitsStored - 1),
    signed: number(document, "00280103") === 1,
    hasOverlayBits: Object.keys(document).some((tag) => /^60[01].0102$/.test(tag) && number(document, tag)),
    float: "7FE00008" in document || "7FE00009" in document,
  };
}

/** Millimetres between the centres of two rows and of two columns; [1, 1] if it is not known. */
export function spacing(document) {
  for (const tag of ["00280030", "00181164", "00182010"]) {
    const found = numbers(document, tag);
    if (found.length === 2 && found[0] > 0 && found[1] > 0) return found;
  }
  const [vertical, horizontal] = numbers(document, "00280034"); // Pixel Aspect Ratio
  return vertical > 0 && horizontal > 0 ? [vertical, horizontal] : [1, 1];
}

const AXES = [
  ["L", "R"],
  ["P", "A"],
  ["H", "F"],
];
const OPPOSITE = { L: "R", R: "L", P: "A", A: "P", H: "F", F: "H" };

/** The letters of a direction in the patient (PS3.3 C.7.6.1.1.1), the strongest first. */
export function directionLetters(direction) {
  return direction
    .map((part, axis) => ({ letter: AXES[axis][part > 0 ? 0 : 1], size: Math.abs(part) }))
    .filter(({ size }) => size > 0.3)
    .sort((a, b) => b.size - a.size)
    .map(({ letter }) => letter)
    .join("");
}

/** Whether the patient is an animal, by Anatomical Orientation Type or else by the species. */
function isAnimal(document) {
  const type = text(document, "00102210").trim().toUpperCase();
  const species = [text(document, "00102201"), ...items(document, "00102202").map((code) => text(code, "00080104"))];
  return type ? type !== "BIPED" : species.some((name) => name.trim() && !/homo|human|mensch|unknown/i.test(name));
}

/**
 * What is at the edges of an image: {left, right, top, bottom}; null if it is not known.
 *
 * An animal gets no letters. Its axes depend on the body part, and its L and R mean lateral and rostral.
 * An export has only the attributes in `DRAWN` of `report_html.py`.
 */
export function edgeLetters(document) {
  if (isAnimal(document)) return null;
  const axes = numbers(document, "00200037");
  let right, bottom;
  if (axes.length === 6) {
    right = directionLetters(axes.slice(0, 3));
    bottom = directionLetters(axes.slice(3));
  } else {
    [right, bottom] = values(document, "00200020").map((each) => each?.trim().toUpperCase()); // Patient Orientation, of projections
  }
  if (![right, bottom].every((letters) => /^[LRAPHF]+$/.test(letters ?? ""))) return null; // such as CR, for cranial
  const opposite = (letters) => [...letters].map((letter) => OPPOSITE[letter]).join("");
  return { left: opposite(right), right, top: opposite(bottom), bottom };
}

/** The same after the image is mirrored, and then turned to the right by quarter turns. */
export function turnedEdges(edges, { mirrored, turns }) {
  if (!edges) return null;
  const [left, right] = mirrored ? [edges.right, edges.left] : [edges.left, edges.right];
  const clockwise = [edges.top, right, edges.bottom, left];
  const sides = ["top", "right", "bottom", "left"];
  return Object.fromEntries(sides.map((side, i) => [side, clockwise[(i + 4 - turns) % 4]]));
}

/** The bytes of an attribute that are in the metadata; null if they are not. */
export function inlineBytes(attribute) {
  const binary = attribute?.InlineBinary;
  return binary ? Uint8Array.from(atob(binary), (letter) => letter.charCodeAt(0)) : null;
}

/** The numbers of a lookup table's binary data. */
function tableNumbers(attribute, bits) {
  if (attribute?.Value) return attribute.Value.map(Number);
  const bytes = inlineBytes(attribute);
  if (!bytes) return [];
  // Tables with entries of 8 bits may be packed, two in a word (PS3.3 C.7.9.2).
  return bits === 8 ? [...bytes] : [...new Uint16Array(bytes.buffer, 0, bytes.length >> 1)];
}

/** A lookup table of a modality LUT, VOI LUT or palette: {first, bits, entries}; null if none. */
function table(descriptor, data) {
  if (descriptor.length !== 3 || !data) return null;
  const count = descriptor[0] & 0xffff || 65536; // it is unsigned, even beside a signed first value
  const bits = descriptor[2];
  let entries = tableNumbers(data, bits);
  if (bits === 8 && entries.length < count) return null;
  if (bits === 8 && entries.length >= 2 * count) entries = entries.filter((_, i) => i % 2 === 0);
  return entries.length ? { first: descriptor[1], bits, entries: entries.slice(0, count) } : null;
}

/** The table of a modality LUT or VOI LUT, with the corrections of `_look_up` in `greyscale.py`. */
function greyTable(item, hasNegativeInput) {
  const found = table(numbers(item, "00283002"), item["00283006"]);
  if (!found) return null;
  const isWrittenUnsigned = hasNegativeInput && found.first >= 2 ** 15;
  const highest = found.entries.reduce((most, entry) => Math.max(most, entry), 0);
  return {
    first: isWrittenUnsigned ? found.first - 2 ** 16 : found.first,
    bits: Math.max(found.bits, 32 - Math.clz32(highest)), // some have more than they say
    entries: found.entries,
  };
}

/** The lowest and the highest stored value that an image can have. */
export function storedRange({ bitsStored, signed }) {
  const lowest = signed ? -(2 ** (bitsStored - 1)) : 0;
  return [lowest, lowest + 2 ** bitsStored - 1];
}

/** The lowest and the highest stored value of the area around an image (PS3.3 C.7.5.1.1.2); null if none. */
export function padding(document) {
  const [first] = numbers(document, "00280120");
  if (first === undefined) return null;
  const last = number(document, "00280121", first);
  return [Math.min(first, last), Math.max(first, last)];
}

/** The modality transformation: {slope, intercept} or {table}. */
export function modality(document) {
  const item = items(document, "00283000")[0];
  const found = item && greyTable(item, pixelFormat(document).signed);
  if (found) return { table: found };
  return {
    slope: number(document, "00281053", 1) || 1,
    intercept: number(document, "00281052", 0),
  };
}

/** Whether the modality transformation of an image can give values below zero. */
function hasNegativeValues(document) {
  const { table: lut, slope, intercept } = modality(document);
  return !lut && storedRange(pixelFormat(document)).some((stored) => stored * slope + intercept < 0);
}

/** The windows and VOI LUTs that a file suggests, each with its name if it has one. */
export function suggestedWindows(document) {
  const names = values(document, "00281055");
  const widths = numbers(document, "00281051");
  const shape = text(document, "00281056") || "LINEAR";
  const windows = numbers(document, "00281050")
    .map((center, i) => ({ name: String(names[i] ?? ""), center, width: widths[i], shape }))
    .filter(({ width }) => width >= 1 || (width > 0 && shape !== "LINEAR"));
  const luts = items(document, "00283010")
    .map((item) => ({
      name: text(item, "00283003"),
      table: greyTable(item, hasNegativeValues(document)),
    }))
    .filter((lut) => lut.table);
  return [...windows, ...luts];
}

/** The palette of an image, which may be a supplemental one; null if none. */
export function palette(document) {
  const colours = ["1", "2", "3"].map((colour) => {
    const descriptor = numbers(document, `0028110${colour}`);
    const segmented = document[`0028122${colour}`];
    if (!segmented) return table(descriptor, document[`0028120${colour}`]);
    const entries = expandSegments(tableNumbers(segmented, descriptor[2]), descriptor[2]);
    return { first: descriptor[1], bits: descriptor[2], entries };
  });
  return colours.every(Boolean) ? colours : null;
}

/** Expand a segmented palette (PS3.3 C.7.9.2): discrete, linear and indirect segments. */
function expandSegments(data, bits) {
  const entries = [];
  const run = (start, limit) => {
    let at = start;
    for (let done = 0; at < data.length && done < limit; done++) {
      const [kind, length] = data.slice(at, at + 2);
      if (kind === 0) {
        entries.push(...data.slice(at + 2, at + 2 + length));
        at += 2 + length;
      } else if (kind === 1) {
        const from = entries.at(-1) ?? 0;
        const to = data[at + 2];
        for (let i = 1; i <= length; i++)
          entries.push(Math.round(from + ((to - from) * i) / length));
        at += 3;
      } else if (kind === 2) {
        const words = data.slice(at + 2, at + (bits === 8 ? 6 : 4));
        const offset = words.reduce((sum, word, i) => sum + word * 2 ** (i * bits), 0);
        if (offset >= start && start === 0 && offset >= at) return;
        run(offset, length);
        at += 2 + words.length;
      } else return;
      if (entries.length > 65536) return;
    }
  };
  run(0, Infinity);
  return entries;
}

/**
 * The overlays of a frame, such as side markers (PS3.3 C.9.2): {rows, columns, top, left, firstBit,
 * isRegion, tag}. `tag` is that of their data.
 *
 * An overlay in the unused bits of the pixels (retired) is not drawn, and is null.
 */
export function overlays(document, frame) {
  const found = [];
  for (let group = 0x6000; group <= 0x601e; group += 2) {
    const tag = (element) => group.toString(16).toUpperCase() + element;
    const [rows, columns] = [number(document, tag("0010")), number(document, tag("0011"))];
    const frames = number(document, tag("0015"), 1);
    const index = frames > 1 ? frame - number(document, tag("0051"), 1) : 0;
    const hasData = tag("3000") in document;
    const isInPixels = !hasData && number(document, tag("0102")) > 0;
    if (!rows || !columns || !(hasData || isInPixels) || index < 0 || index >= frames) continue;
    const [top = 1, left = 1] = numbers(document, tag("0050"));
    const place = { top: top - 1, left: left - 1, firstBit: index * rows * columns };
    const isRegion = text(document, tag("0040")) === "R";
    found.push(hasData ? { rows, columns, ...place, isRegion, tag: tag("3000") } : null);
  }
  return found;
}
