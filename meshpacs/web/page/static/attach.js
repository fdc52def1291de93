// The view "Attach": sends each chosen file, and says what has become of it.

import { post, say, sendWith } from "./forms.js";
import { Refusal } from "./node_requests.js";

const form = document.getElementById("attach");
const texts = JSON.parse(form.dataset.texts);
const link = document.getElementById("attached");

/** The last attached file of this choice. Further files join the study that it has made. */
let stored = null;
form.addEventListener("change", () => (stored = null));

function send(file) {
  if (file.size > form.dataset.limit) throw new Refusal({ what: form.dataset.tooLarge, mend: "" });
  const title = form.elements.title.value.trim() || file.name.replace(/\.[^.]+$/, "");
  const [study, to] = stored ? [stored.study, "study"] : [form.dataset.study, form.elements.to.value];
  return post(form, `${form.dataset.attach}${encodeURIComponent(study)}?to=${to}`, file, { "X-Title": encodeURIComponent(title) });
}

/** Take an attached file out of the form, so that sending the form again does not repeat it. */
function unchoose(attached) {
  const others = new DataTransfer();
  for (const file of form.elements.files.files) if (file !== attached) others.items.add(file);
  form.elements.files.files = others.files;
}

sendWith(form, async () => {
  const [attached, refused] = [[], []];
  link.hidden = true;
  for (const file of [...form.elements.files.files]) {
    const words = (key) => texts[key].replace("{name}", () => file.name);
    say(form, "status", words("sending"));
    try {
      stored = await send(file);
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      refused.push(`${words("refused")} ${error.message}`);
      continue;
    }
    attached.push(words("attached"));
    unchoose(file);
    Object.assign(link, { hidden: false, href: `${form.dataset.images}${encodeURIComponent(stored.study)}#${stored.series}` });
  }
  if (refused.length) throw new Refusal({ what: refused.join(" "), mend: attached.join(" ") });
  form.elements.title.value = "";
  link.focus();
  return { status: attached.join(" ") };
});
