/**
 * Checks that images are those which a clinic has signed, by the study's manifests (PROTOCOL 15.8).
 *
 * The link names the clinic that has made it, and thereby its key. Keys and names of other clinics are
 * what that clinic says.
 */

import { request } from "../images/source.js";
import { hex } from "./handshake.js";

const MANIFEST = "meshpacs/manifest/1\0";
const VOUCH = "meshpacs/vouch/1\0";
const NO_MESH = new Uint8Array(32);
const ALGORITHM = "Ed25519";

/** Read msgpack as far as manifests use it: arrays, texts, bytes, and numbers from 0. */
function unpack(data) {
  const view = new DataView(data.buffer, data.byteOffset, data.byteLength);
  const decoder = new TextDecoder();
  let at = 0;
  const number = (size) => {
    at += size;
    return size === 8 ? Number(view.getBigUint64(at - 8)) : view[`getUint${8 * size}`](at - size);
  };
  const bytes = (length) => data.subarray(at, (at += length));
  const text = (length) => decoder.decode(bytes(length));
  const array = (length) => Array.from({ length }, read);
  function read() {
    const type = number(1);
    if (type < 0x80) return type;
    if (type >= 0x90 && type < 0xa0) return array(type - 0x90);
    if (type >= 0xa0 && type < 0xc0) return text(type - 0xa0);
    if (type >= 0xc4 && type < 0xc7) return bytes(number(1 << (type - 0xc4)));
    if (type >= 0xcc && type < 0xd0) return number(1 << (type - 0xcc));
    if (type >= 0xd9 && type < 0xdc) return text(number(1 << (type - 0xd9)));
    if (type >= 0xdc && type < 0xde) return array(number(2 << (type - 0xdc)));
    throw new Error("No manifest has this type.");
  }
  return read();
}

/** Whether this browser knows Ed25519: Chromium from 137 on, Firefox from 129, Safari from 17. */
const canVerify = () =>
  crypto.subtle.generateKey(ALGORITHM, false, ["sign", "verify"]).then(
    () => true,
    () => false,
  );

/** Whether the holder of a key has signed a body (PROTOCOL 1.4). */
async function isSigned(key, context, mesh, body, signature) {
  const verifying = await crypto.subtle.importKey("raw", key, ALGORITHM, false, ["verify"]);
  const signed = await new Blob([context, mesh, body]).arrayBuffer();
  return crypto.subtle.verify(ALGORITHM, verifying, signature, signed);
}

/** The NodeId of a clinic, and all signing keys that it ever had, by its statements (PROTOCOL 1.1). */
async function readStatements(statements) {
  const keys = [];
  let node;
  for (const [body, , vouched] of statements.map(unpack)) {
    if (!keys.length) node = hex(new Uint8Array(await crypto.subtle.digest("SHA-256", body)));
    else if (!(await isSigned(keys[0], VOUCH, NO_MESH, body, vouched))) break;
    keys.unshift(unpack(body)[1]);
  }
  return { node, keys };
}

/**
 * A manifest as {node, images}: the syntax and root of each, by its UID. It fails if its clinic has not
 * signed it.
 */
async function readManifest(mesh, statements, signed) {
  const { node, keys } = await readStatements(statements);
  const [body, signature] = unpack(signed);
  const [origin, , , , , entries] = unpack(body);
  // With a MeshId of another length, something else could have been signed.
  const isPossible = hex(origin) === node && mesh.length === NO_MESH.length;
  for (const key of isPossible ? keys : []) {
    if (!(await isSigned(key, MANIFEST, mesh, body, signature))) continue;
    const images = entries.map(([uid, , , , syntax, , root]) => [uid, { syntax, root }]);
    return { node, images: new Map(images) };
  }
  throw new Error("The signature is wrong.");
}

export class Manifests {
  #clinic;
  #send;
  #refusal;
  #onSigned;
  #loading = null;
  #signers = new Set();

  /**
   * `clinic` is the beginning of the NodeId in the link; `send` requests something of it, like `fetch`.
   * `refusal` says that an image is not signed. `onSigned` is called with the signers of all that was
   * loaded, as {name, isOwn}: whether it is the clinic in the link. undefined stands for what no
   * manifest can prove.
   */
  constructor(clinic, send, refusal, onSigned) {
    this.#clinic = clinic;
    this.#send = send;
    this.#refusal = refusal;
    this.#onSigned = onSigned;
  }

  /** The signed manifests; null if this browser cannot verify them, or the clinic sends none. */
  async #load() {
    const requesting = request(this.#send, "/manifests", "*/*").catch((error) => {
      if (error.status !== 404) throw error;
    });
    const [response, isKnown] = await Promise.all([requesting, canVerify()]);
    if (!response || !isKnown) return null;
    const unpacked = response.body.pipeThrough(new DecompressionStream("deflate"));
    const [mesh, members] = unpack(new Uint8Array(await new Response(unpacked).arrayBuffer()));
    const manifests = [];
    for (const [name, statements, signed] of members) {
      try {
        const { node, images } = await readManifest(mesh, statements, signed);
        manifests.push({ signer: { name, isOwn: node.startsWith(this.#clinic) }, images });
      } catch {} // its images are refused
    }
    return manifests.sort((one, other) => other.signer.isOwn - one.signer.isOwn);
  }

  /** Let the manifests be loaded again, for late images. */
  renew() {
    this.#loading = null;
  }

  /** Fail if no clinic has signed an image as it is stored. */
  async check({ uid }, storing) {
    this.#loading ??= this.#load().catch((error) => {
      this.#loading = null; // the next image tries again
      throw error;
    });
    const [manifests, { content, syntax }] = await Promise.all([this.#loading, storing]);
    if (!manifests) return;
    const isListed = ({ images }) => {
      const signed = images.get(uid);
      return signed?.syntax === syntax && hex(signed.root) === content.root;
    };
    const found = content && manifests.find(isListed);
    if (content && !found) throw new Error(this.#refusal);
    this.#signers.add(found?.signer);
    this.#onSigned([...this.#signers]);
  }
}
