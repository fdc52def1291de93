/** Turns a stored frame into pixels. It runs in a worker, and needs no page. */

const RLE = "1.2.840.10008.1.2.5";
const JPEG_LS = ["1.2.840.10008.1.2.4.80", "1.2.840.10008.1.2.4.81"];
const JPEG = ["50", "51", "57", "70"].map((end) => `1.2.840.10008.1.2.4.${end}`);
/** So begin the UIDs of JPEG XL and others that have no decoder here, too. */
const COMPRESSED = "1.2.840.10008.1.2.4.";
/** JPEG 2000 and High-Throughput JPEG 2000, which OpenJPEG decodes, too. */
const JPEG_2000 = ["90", "91", "92", "93", "201", "202", "203"].map(
  (end) => `1.2.840.10008.1.2.4.${end}`,
);

/** Why a frame cannot be shown: the name of the page's text, and the `format` that it names. */
class Undecodable extends Error {
  constructor(reason, format = "", options = {}) {
    super(`${reason} ${format}`.trim(), options);
    Object.assign(this, { reason, format });
  }
}

/**
 * Decode one frame. `format` is that of `pixelFormat`.
 *
 * Returns {pixels, samples}: typed numbers, pixel by pixel. One sample is the stored value with its
 * sign; three are red, green and blue from 0 to 255.
 */
export async function decodeFrame(data, syntax, format) {
  const bytes = new Uint8Array(data);
  let decoded;
  if (JPEG_2000.includes(syntax)) decoded = await decodeJpeg2000(bytes);
  else if (JPEG_LS.includes(syntax)) decoded = await decodeJpegLs(bytes);
  else if (JPEG.includes(syntax)) decoded = await decodeJpeg(bytes, format);
  else if (syntax === RLE) decoded = decodeRle(bytes, format);
  else if (syntax.startsWith(COMPRESSED)) throw new Undecodable("pixels_unsupported", syntax);
  else decoded = readNative(bytes, format);
  format = withStream(format, decoded);
  const count = format.rows * format.columns * format.samples;
  if (decoded.values.length !== count) throw new Undecodable("pixels_damaged");
  const values = signedValues(decoded.values, format, decoded.compressed);
  if (format.samples === 1) return { pixels: values, samples: 1 };
  const rgb = eightBits(interleave(values, decoded.planar), format.bitsStored);
  const isYbr = /^YBR_(FULL|PARTIAL)/.test(format.photometric) && !decoded.isRgb;
  return { pixels: isYbr ? ybrToRgb(rgb) : rgb, samples: 3 };
}

/** Let a compressed stream decide the samples, bits and sign, by the rules of `transfer_syntax.py`. */
function withStream(format, { info, values }) {
  if (!info) return format;
  const { componentCount: samples = format.samples, bitsPerSample: bits, isSigned = false, isJpeg2000 } = info;
  const isPattern = samples === 3 || !isJpeg2000; // as JPEG-LS has no sign, a negative value may lack its upper bits
  const isRoundedUp = () => format.hasOverlayBits || (isPattern && values.every((each) => each < 2 ** format.bitsStored));
  const bitsStored = bits > format.bitsStored && !isRoundedUp() ? bits : format.bitsStored;
  const signed = isSigned || (format.signed && !(isJpeg2000 && bits < format.bitsStored));
  return { ...format, samples, bitsStored, signed };
}

// ------------------------------------------------------------ stored values

/** Typed numbers of these bytes, in little endian. */
function typed(bytes, bits, { signed = false, float = false } = {}) {
  const types = float
    ? { 32: Float32Array, 64: Float64Array }
    : signed
      ? { 8: Int8Array, 16: Int16Array, 32: Int32Array }
      : { 8: Uint8Array, 16: Uint16Array, 32: Uint32Array };
  const Type = types[bits];
  if (!Type) throw new Undecodable("pixels_unsupported", `${bits} bit`);
  const aligned = bytes.byteOffset % Type.BYTES_PER_ELEMENT ? bytes.slice() : bytes;
  const count = Math.floor(aligned.length / Type.BYTES_PER_ELEMENT);
  return new Type(aligned.buffer, aligned.byteOffset, count);
}

function readNative(bytes, format) {
  const count = format.rows * format.columns;
  if (format.bitsAllocated === 1) {
    return { values: Uint8Array.from({ length: count }, (_, i) => (bytes[i >> 3] >> (i & 7)) & 1) };
  }
  const values = typed(bytes, format.bitsAllocated, format);
  if (format.photometric === "YBR_FULL_422" && values.length < count * 3) {
    const full = new Uint8Array(count * 3); // two pixels share their chroma (PS3.3 C.7.6.3.1.2)
    for (let i = 0, at = 0; i < full.length; i += 6, at += 4) {
      full.set([values[at], values[at + 2], values[at + 3]], i);
      if (i + 3 < full.length) full.set([values[at + 1], values[at + 2], values[at + 3]], i + 3);
    }
    return { values: full };
  }
  const wanted = count * format.samples;
  if (values.length < wanted) throw new Undecodable("pixels_cut_off");
  return { values: values.subarray(0, wanted), planar: format.planar && format.samples > 1 };
}

/** The stored bits of each value, with their sign (PS3.5 8.1.1). Other bits may have an overlay. */
function signedValues(values, { bitsAllocated, bitsStored, highBit, signed, float }, compressed) {
  const shift = compressed ? 0 : Math.max(highBit + 1 - bitsStored, 0);
  if (float || bitsStored >= 32) return values;
  const whole = bitsStored === values.BYTES_PER_ELEMENT * 8 && !shift;
  const hasSign = values instanceof Int8Array || values instanceof Int16Array;
  if (bitsAllocated === 1 || (whole && hasSign === signed)) return values;
  const size = bitsStored > 16 ? 32 : bitsStored > 8 ? 16 : 8;
  const result = typed(new Uint8Array((values.length * size) / 8), size, { signed });
  const unused = 32 - bitsStored;
  if (signed)
    for (let i = 0; i < values.length; i++) result[i] = ((values[i] >> shift) << unused) >> unused;
  else
    for (let i = 0; i < values.length; i++) result[i] = ((values[i] >> shift) << unused) >>> unused;
  return result;
}

// ------------------------------------------------------------ colours

function interleave(values, planar) {
  if (!planar) return values;
  const count = values.length / 3;
  const result = new values.constructor(values.length);
  for (let i = 0; i < count; i++) {
    for (let sample = 0; sample < 3; sample++) result[3 * i + sample] = values[sample * count + i];
  }
  return result;
}

function eightBits(values, bitsStored) {
  if (values instanceof Uint8Array) return values;
  const scale = 255 / (2 ** bitsStored - 1);
  return Uint8Array.from(values, (value) => Math.round(value * scale));
}

/** Convert YBR_FULL (PS3.3 C.7.6.3.1.2). */
function ybrToRgb(ybr) {
  const rgb = new Uint8ClampedArray(ybr.length);
  for (let i = 0; i < ybr.length; i += 3) {
    const y = ybr[i];
    const blue = ybr[i + 1] - 128;
    const red = ybr[i + 2] - 128;
    rgb[i] = y + 1.402 * red;
    rgb[i + 1] = y - 0.344136 * blue - 0.714136 * red;
    rgb[i + 2] = y + 1.772 * blue;
  }
  return new Uint8Array(rgb.buffer);
}

// ------------------------------------------------------------ compressed frames

/** Decode RLE (PS3.5 G): a segment for each byte of each sample, the most significant one first. */
function decodeRle(bytes, format) {
  const header = new DataView(bytes.buffer, bytes.byteOffset, 64);
  const count = format.rows * format.columns;
  const size = format.bitsAllocated / 8;
  const result = new Uint8Array(count * size * format.samples);
  const segments = header.getUint32(0, true);
  for (let segment = 0; segment < segments; segment++) {
    const last = segment === segments - 1;
    const end = last ? bytes.length : header.getUint32(8 + 4 * segment, true);
    const sample = Math.floor(segment / size);
    const byte = size - 1 - (segment % size);
    const step = size * format.samples;
    let to = sample * size + byte;
    const after = count * step;
    let at = header.getUint32(4 + 4 * segment, true);
    while (at < end && to < after) {
      const control = bytes[at++];
      if (control < 128) {
        for (let i = 0; i <= control && to < after; i++, to += step) result[to] = bytes[at++];
      } else if (control > 128) {
        const value = bytes[at++];
        for (let i = 0; i < 257 - control && to < after; i++, to += step) result[to] = value;
      }
    }
  }
  return { values: typed(result, format.bitsAllocated, format) };
}

const loaded = new Map();

/** A decoder that was compiled to WebAssembly. It is loaded when the first image needs it. */
function codec(name) {
  if (!loaded.has(name)) {
    const load = async () => {
      const { default: start } = await import(`./codecs/${name}.js`);
      const wasm = new URL(`./codecs/${name}.wasm`, import.meta.url).href;
      return start({ locateFile: () => wasm, print: () => {}, printErr: () => {} });
    };
    loaded.set(name, load());
  }
  return loaded.get(name);
}

/** Give a frame to a decoder of the codec packages, and copy what it returns. */
function run(decoder, bytes) {
  try {
    decoder.getEncodedBuffer(bytes.length).set(bytes);
    decoder.decode();
    const info = decoder.getFrameInfo();
    const { bitsPerSample, isSigned } = info;
    const raw = decoder.getDecodedBuffer().slice();
    return { info, values: typed(raw, bitsPerSample > 8 ? 16 : 8, { signed: isSigned }) };
  } catch (error) {
    throw new Undecodable("pixels_damaged", "", { cause: error });
  }
}

async function decodeJpeg2000(bytes) {
  const { J2KDecoder } = await codec("openjpeg");
  const decoder = new J2KDecoder();
  try {
    const { info, values } = run(decoder, bytes);
    return { values, info: { ...info, isJpeg2000: true }, compressed: true, isRgb: hasColourTransform(bytes) };
  } finally {
    decoder.delete();
  }
}

/** Whether a JPEG 2000 codestream had its colours transformed, which OpenJPEG reverts. */
function hasColourTransform(bytes) {
  for (let at = 0; at < Math.min(bytes.length - 8, 4096); at++) {
    // COD (T.800 A.6.1): marker, length, Scod, progression order, layers, transformation
    if (bytes[at] === 0xff && bytes[at + 1] === 0x52) return bytes[at + 8] === 1;
  }
  return false;
}

async function decodeJpegLs(bytes) {
  const { JpegLSDecoder } = await codec("charls");
  const decoder = new JpegLSDecoder();
  try {
    const { info, values } = run(decoder, bytes);
    const planar = info.componentCount > 1 && decoder.getInterleaveMode() === 0;
    return { values, info, compressed: true, planar };
  } finally {
    decoder.delete();
  }
}

const START_OF_FRAME = [0xc0, 0xc1, 0xc2, 0xc3];

/** What the header of a JPEG image says: {process, precision, saysColours}. Halved chroma means YCbCr. */
function readJpegHeader(bytes) {
  let hasColourMarker = false;
  for (let at = 2; at + 4 < bytes.length;) {
    if (bytes[at] !== 0xff || bytes[at + 1] === 0xff) {
      at++;
      continue;
    }
    const marker = bytes[at + 1];
    if (START_OF_FRAME.includes(marker)) {
      const isHalved = bytes[at + 9] === 3 && bytes[at + 11] !== bytes[at + 14];
      return { process: marker, precision: bytes[at + 4], saysColours: hasColourMarker || isHalved };
    }
    const length = bytes[at + 2] * 256 + bytes[at + 3];
    hasColourMarker ||= marker === 0xe0 || (marker === 0xee && length >= 14); // JFIF, Adobe
    at += 2 + length;
  }
  throw new Undecodable("pixels_damaged");
}

async function decodeJpeg(bytes, format) {
  const { process, precision, saysColours } = readJpegHeader(bytes);
  if (process === 0xc3) return decodeJpegLossless(bytes, precision);
  if (precision > 8) return decodeJpeg12(bytes, format);
  const { JPEGDecoder } = await codec("libjpeg-turbo");
  const decoder = new JPEGDecoder();
  try {
    const isPlainRgb = format.photometric === "RGB" && !saysColours;
    const { info, values } = run(decoder, isPlainRgb ? withoutTransform(bytes) : bytes);
    return { values, info, compressed: true, isRgb: true };
  } finally {
    decoder.delete();
  }
}

/** A JPEG image with an Adobe marker that says that its colours are not transformed. */
function withoutTransform(bytes) {
  const marker = [0xff, 0xee, 0, 14, 0x41, 0x64, 0x6f, 0x62, 0x65, 0, 100, 0, 0, 0, 0, 0];
  const result = new Uint8Array(bytes.length + marker.length);
  result.set(bytes.subarray(0, 2));
  result.set(marker, 2);
  result.set(bytes.subarray(2), 2 + marker.length);
  return result;
}

async function decodeJpegLossless(bytes, precision) {
  const { Decoder } = await import("./codecs/jpeg-lossless.js");
  const raw = new Decoder().decompress(bytes.slice().buffer);
  return { values: typed(new Uint8Array(raw), precision > 8 ? 16 : 8), compressed: true };
}

async function decodeJpeg12(bytes, { columns, rows }) {
  const { default: JpegImage } = await import("./codecs/jpeg-12bit.js");
  const decoder = new JpegImage();
  decoder.parse(bytes);
  const values = decoder.getData16(columns, rows);
  // The decoder rounds its level shift for 8 bits, so that it returns 15 too much.
  const shifted = values.map((v) => (v === 4095 ? v : Math.max(v - 15, 0)));
  return { values: shifted, info: { bitsPerSample: 12 }, compressed: true };
}
