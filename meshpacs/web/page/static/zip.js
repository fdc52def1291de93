/** Reads zip files, including Zip64, without loading them whole. Sections are those of APPNOTE.TXT. */

/** @typedef {{any: number, ratio: number, directory: number}} Limits */
/** @typedef {{name: string, method: number, size: number, unpacked: number, place: number, crc: number}} Member */

const END_SIGNATURE = 0x06054b50;
const END_BYTES = 22;
const MAX_COMMENT_BYTES = 0xffff;
const LOCATOR_SIGNATURE = 0x07064b50;
const LOCATOR_BYTES = 20;
const ENTRY_SIGNATURE = 0x02014b50;
const HEADER_SIGNATURE = 0x04034b50;
const HEADER_BYTES = 30;
const STORED = 0;
const DEFLATED = 8;
const ZIP64_FIELD = 0x0001;
const IN_ZIP64_FIELD = 0xffffffff;
const CRC_POLYNOMIAL = 0xedb88320;

/** The data would expand beyond the limits. */
export class ZipBomb extends Error {}

/** A member is not what was packed. Errors other than these two mean that the zip file is unreadable. */
export class DamagedMember extends Error {}

const CRC_TABLE = Int32Array.from({ length: 256 }, (_, byte) => {
  let crc = byte;
  for (let bit = 0; bit < 8; bit += 1) crc = crc & 1 ? CRC_POLYNOMIAL ^ (crc >>> 1) : crc >>> 1;
  return crc;
});

/**
 * Continue a CRC-32 (4.4.7), which begins at 0.
 * @param {Uint8Array} bytes
 * @param {number} before
 */
function crc32(bytes, before) {
  let crc = ~before;
  for (let at = 0; at < bytes.length; at += 1) crc = CRC_TABLE[(crc ^ bytes[at]) & 0xff] ^ (crc >>> 8);
  return ~crc >>> 0;
}

/** @type {(zip: Blob, start: number, length: number) => Promise<DataView>} */
const read = async (zip, start, length) => new DataView(await zip.slice(start, start + length).arrayBuffer());

/** @type {(data: DataView, at: number) => number} */
const uint64 = (data, at) => Number(data.getBigUint64(at, true));

/** @type {(sizes: {size: number, unpacked: number}, limits: Limits) => boolean} */
const isBomb = ({ size, unpacked }, limits) => unpacked > Math.max(limits.any, limits.ratio * size);

/**
 * Find the central directory (4.3.14 to 4.3.16).
 * @param {Blob} zip
 */
async function findDirectory(zip) {
  const tail = new DataView(await zip.slice(-(LOCATOR_BYTES + END_BYTES + MAX_COMMENT_BYTES)).arrayBuffer());
  let end = tail.byteLength - END_BYTES;
  while (end >= 0 && tail.getUint32(end, true) !== END_SIGNATURE) end -= 1;
  if (end < 0) throw new Error("no central directory");
  const locator = end - LOCATOR_BYTES;
  if (locator < 0 || tail.getUint32(locator, true) !== LOCATOR_SIGNATURE) {
    return { start: tail.getUint32(end + 16, true), length: tail.getUint32(end + 12, true) };
  }
  const record = await read(zip, uint64(tail, locator + 8), 56);
  return { start: uint64(record, 48), length: uint64(record, 40) };
}

/**
 * Fill in those of a member's values that are in the Zip64 extra field (4.5.3).
 * @param {Member} member
 * @param {DataView} extra
 */
function readZip64(member, extra) {
  const keys = /** @type {const} */ (["unpacked", "size", "place"]).filter((key) => member[key] === IN_ZIP64_FIELD);
  if (!keys.length) return;
  let at = 0;
  while (extra.getUint16(at, true) !== ZIP64_FIELD) at += 4 + extra.getUint16(at + 2, true);
  for (const [index, key] of keys.entries()) member[key] = uint64(extra, at + 4 + 8 * index);
}

/**
 * The files in a zip file (4.3.12).
 * @param {Blob} zip
 * @param {Limits} limits
 */
export async function members(zip, limits) {
  const { start, length } = await findDirectory(zip);
  if (length > limits.directory) throw new Error("the central directory is too large");
  const list = await read(zip, start, length);
  const found = [];
  let total = 0; // members may overlap, so each being within the limit is not enough
  for (let at = 0; at + 46 <= length; ) {
    if (list.getUint32(at, true) !== ENTRY_SIGNATURE) throw new Error("the central directory is damaged");
    const nameEnd = at + 46 + list.getUint16(at + 28, true);
    const extra = new DataView(list.buffer, nameEnd, list.getUint16(at + 30, true));
    const member = {
      name: new TextDecoder().decode(list.buffer.slice(at + 46, nameEnd)),
      method: list.getUint16(at + 10, true),
      crc: list.getUint32(at + 16, true),
      size: list.getUint32(at + 20, true),
      unpacked: list.getUint32(at + 24, true),
      place: list.getUint32(at + 42, true),
    };
    readZip64(member, extra);
    if (!isBomb(member, limits)) total += member.unpacked;
    if (!member.name.endsWith("/")) found.push(member);
    at = nameEnd + extra.byteLength + list.getUint16(at + 32, true);
  }
  if (isBomb({ size: zip.size, unpacked: total }, limits)) throw new ZipBomb();
  return found;
}

/**
 * A stream that passes a member's content on, and fails unless it has the declared length and CRC.
 * @param {Member} member
 * @returns {TransformStream<Uint8Array, Uint8Array>}
 */
function contentCheck(member) {
  let length = 0;
  let crc = 0;
  return new TransformStream({
    transform(piece, out) {
      length += piece.length;
      if (length > member.unpacked) throw new DamagedMember();
      crc = crc32(piece, crc);
      out.enqueue(piece);
    },
    flush() {
      if (length !== member.unpacked || crc !== member.crc) throw new DamagedMember();
    },
  });
}

/**
 * Inflate and check a member's data.
 * @param {Blob} data
 * @param {Member} member
 */
async function inflate(data, member) {
  const check = contentCheck(member);
  const inflated = data.stream().pipeThrough(new DecompressionStream("deflate-raw"));
  // A response hides why its stream has failed, so the cause is taken from the pipe.
  const [piped, content] = await Promise.allSettled([inflated.pipeTo(check.writable), new Response(check.readable).blob()]);
  if (piped.status === "rejected") {
    const isInvalidDeflate = piped.reason instanceof TypeError;
    throw isInvalidDeflate ? new DamagedMember() : piped.reason;
  }
  if (content.status === "rejected") throw content.reason;
  return content.value;
}

/**
 * The checked content of a member (4.3.7).
 * @param {Blob} zip
 * @param {Member} member
 * @param {Limits} limits
 */
export async function unpack(zip, member, limits) {
  if (isBomb(member, limits)) throw new ZipBomb();
  const head = await read(zip, member.place, HEADER_BYTES);
  if (head.byteLength < HEADER_BYTES || head.getUint32(0, true) !== HEADER_SIGNATURE) throw new DamagedMember();
  if (head.getUint16(6, true) & 1) throw new Error("encrypted");
  const start = member.place + HEADER_BYTES + head.getUint16(26, true) + head.getUint16(28, true);
  const data = zip.slice(start, start + member.size);
  if (member.method === DEFLATED) return inflate(data, member);
  if (member.method !== STORED) throw new Error("unknown compression method");
  await data.stream().pipeThrough(contentCheck(member)).pipeTo(new WritableStream());
  return data;
}
