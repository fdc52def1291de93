// Sends a request of a form or a live part to the node, and turns each failure into the page's words.

/**
 * A text of `page.toml` with its values filled in.
 * @param {string} name
 * @param {Record<string, string>} values
 * @returns {string}
 */
export function pageText(name, values = {}) {
  const texts = JSON.parse(document.querySelector("meta[name=texts]")?.getAttribute("content") ?? "{}");
  return texts[name].replace(/{(\w+)}/g, (/** @type {string} */ _, /** @type {string} */ key) => values[key]);
}

/** An error that the node has answered with. Any other error means that no answer has arrived. */
export class Refusal extends Error {
  /**
   * @param {{what: string, mend: string, html?: string, box?: string, present?: Record<string, string | null>}} answer
   * @param {number} [status] that of HTTP
   */
  constructor({ what, mend, html, box, present }, status) {
    super(`${what} ${mend}`.trim());
    this.status = status;
    this.html = html;
    /** The name of the box with which the user can overrule this warning. */
    this.box = box;
    /** The values that somebody else has given to fields, by name. */
    this.present = present ?? {};
  }
}

/**
 * Like `fetch`, but an error response is thrown as a `Refusal`.
 * @param {string | URL} address
 * @param {RequestInit & {headers?: Record<string, string>}} options
 */
export async function ask(address, options = {}) {
  const response = await fetch(address, { ...options, headers: { Accept: "application/json", ...options.headers } });
  if (response.ok) return response;
  throw new Refusal(await response.json(), response.status); // a proxy's error page is no JSON, and so no refusal
}
