// Sends the full viewer's package as the body of its form.

import { post, say, sendWith } from "./forms.js";
import { Refusal } from "./node_requests.js";

const form = /** @type {HTMLFormElement | null} */ (document.querySelector("[data-upload]"));
if (form) {
  const { limit, tooLarge = "", sending = "", lost = "" } = form.dataset;
  sendWith(form, async () => {
    const [file] = form.querySelector("input")?.files ?? [];
    // The node would refuse it in the middle of the upload, and a browser reads no answer then.
    if (file.size > Number(limit)) throw new Refusal({ what: tooLarge, mend: "" });
    say(form, "status", sending);
    return post(form, form.action, file).catch((error) => {
      throw error instanceof Refusal ? error : new Refusal({ what: lost, mend: "" });
    });
  });
}
