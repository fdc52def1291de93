/** Reads the members of zip files with zip.js, within the node's limits for zip bombs. */

/** @typedef {{any: number, ratio: number, directory: number}} Limits */
/** @typedef {{filename: string, directory: boolean, compressedSize: number, uncompressedSize: number, getData: Function}} Entry */

const OPTIONS = {
  checkCrc32: true,
  strictness: "tolerant", // odd names and headers do no harm, as nothing is written under a name
  useWebWorkers: false, // the browser inflates by itself
};

/** The data would expand beyond the limits. */
export class ZipBomb extends Error {}

/** A member is not what was packed. Errors other than these two mean that the zip file is unreadable. */
export class DamagedMember extends Error {}

/** @type {(size: number, unpacked: number, limits: Limits) => boolean} */
const isBomb = (size, unpacked, limits) => unpacked > Math.max(limits.any, limits.ratio * size);

/**
 * The files in a zip file, each with a function that returns its checked content.
 * @param {Blob} file
 * @param {Limits} limits
 */
export async function members(file, limits) {
  /** @type {any} */
  const zip = await import("./vendor/zip.js");
  const reader = new zip.BlobReader(file);
  const read = reader.readUint8Array.bind(reader);
  // Contents are streamed, so the central directory is the only long read.
  reader.readUint8Array = async (/** @type {number} */ start, /** @type {number} */ length) => {
    if (length > limits.directory) throw new Error("the central directory is too large");
    return read(start, length);
  };
  /** @type {Entry[]} */
  const entries = await new zip.ZipReader(reader, OPTIONS).getEntries();
  const allowed = new Set(entries.filter((entry) => !isBomb(entry.compressedSize, entry.uncompressedSize, limits)));
  // Members may overlap, so each being within the limit is not enough.
  if (isBomb(file.size, [...allowed].reduce((sum, entry) => sum + entry.uncompressedSize, 0), limits)) throw new ZipBomb();

  const damage = [
    zip.ERR_INVALID_CRC32,
    zip.ERR_INVALID_UNCOMPRESSED_SIZE, // raised as soon as the declared size is exceeded
    zip.ERR_INVALID_COMPRESSED_DATA,
    zip.ERR_LOCAL_FILE_HEADER_NOT_FOUND,
    zip.ERR_ENTRY_DATA_OUT_OF_BOUNDS,
  ];
  /** @type {(entry: Entry) => Promise<Blob>} */
  const unpack = async (entry) => {
    if (!allowed.has(entry)) throw new ZipBomb();
    return entry.getData(new zip.BlobWriter()).catch((/** @type {Error} */ error) => {
      throw damage.includes(error.message) ? new DamagedMember() : error;
    });
  };
  return entries.filter((entry) => !entry.directory).map((entry) => ({ name: entry.filename, unpack: () => unpack(entry) }));
}
