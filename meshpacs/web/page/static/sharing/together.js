/** Lets users who have opened the same link look at its study together (PROTOCOL 15.6). */

import { isolate } from "../images/labels.js";
import { Annotations } from "./annotations.js";

const PAUSE_MS = 50; // between two events: the clinic passes on 20 a second
const MOST_ANNOTATIONS = 100;

/** How a view shows its image. */
function lookOf({ window, inverted, zoom, pan, mirrored, turns }) {
  return { window, inverted, zoom, pan, mirrored, turns };
}

export class Together {
  #bar;
  #viewer;
  #texts;
  #send;
  #annotations;
  #keep;
  #kept = null; // the annotations that are in the clinic's archive, or on their way
  #known = { you: 0, people: [], leader: null, view: null, marks: [] }; // what the clinic has said
  #isFollowing = true;
  #followed = ""; // what is shown since the leader's last event
  #pointer = null; // where this person points, as column and row
  #sent = "";
  #sentAt = 0;
  #timer = 0;
  #ledAs = 0; // the number by which this person led when the connection was lost

  /**
   * `bar` comes from `shared.html`. `send` sends an event, if there is a connection. `keep` stores
   * annotations in the clinic's archive; null if the link does not allow it.
   */
  constructor(bar, viewer, texts, send, keep) {
    this.#bar = bar;
    this.#viewer = viewer;
    this.#texts = texts;
    this.#keep = keep;
    this.#send = (fields) => send({ event: "together", ...fields });
    this.#annotations = new Annotations(texts);
    this.#annotations.onChange = (marks) => this.#lead({ marks });
    this.#annotations.onTool = () => this.#show();
    viewer.onPaint = (picture) => this.#onPaint(picture);
    for (const picture of viewer.pictures) this.#annotations.paint(picture);
    const panes = viewer.view.querySelector(".pictures");
    panes.addEventListener("pointermove", (event) => this.#point(event));
    panes.addEventListener("pointerleave", () => this.#point(null));
    this.#part("name").addEventListener("change", () =>
      this.#send({ name: this.#part("name").value }),
    );
    this.#part("lead").addEventListener("click", () => this.#toggleLead());
    this.#part("follow").addEventListener("click", () => {
      this.#isFollowing = !this.#isFollowing;
      this.#follow();
      this.#show();
    });
    this.#part("keep").addEventListener("click", () => this.#keepAnnotations());
    for (const button of this.#shapes) {
      const { shape } = button.dataset;
      button.addEventListener("click", () =>
        this.#annotations.use(this.#annotations.tool === shape ? "" : shape),
      );
    }
  }

  /** Take part, also again on a new connection. */
  join() {
    this.#ledAs = this.#isLeading ? this.#known.you : 0;
    this.#send({ name: this.#part("name").value });
  }

  /** Take an event of the clinic. */
  receive(event) {
    const { leader } = this.#known;
    Object.assign(this.#known, event);
    // The clinic may not have noticed yet that the former connection has ended.
    const isFree = event.leader === null || event.leader === this.#ledAs;
    if (this.#ledAs && isFree) this.#lead({ marks: this.#annotations.all });
    else if (event.marks) this.#annotations.all = event.marks;
    if ("leader" in event) this.#ledAs = 0;
    if (this.#known.leader !== leader) {
      this.#isFollowing = true;
      this.#annotations.use("");
    }
    this.#follow();
    this.#show();
  }

  #part(name) {
    return this.#bar.querySelector(`[data-part="${name}"]`);
  }

  /** The picture that a leader shows to the others. */
  get #picture() {
    return this.#viewer.active;
  }

  get #shapes() {
    return this.#bar.querySelectorAll("[data-shape]");
  }

  // ------------------------------------------------------------ the bar

  get #isLeading() {
    return this.#known.leader !== null && this.#known.leader === this.#known.you;
  }

  /** The name of a user. No two users have the same one. */
  #nameOf({ number, name }) {
    const isShared = this.#known.people.some(
      (each) => each.name === name && each.number !== number,
    );
    const viewer = this.#texts.viewer.replace("{n}", number);
    return name ? isolate(isShared ? `${name}, ${viewer}` : name) : viewer;
  }

  #show() {
    const { people, leader, view, you } = this.#known;
    const other = people.find(({ number }) => number === leader && number !== you);
    const names = people.filter(({ number }) => number !== you).map((each) => this.#nameOf(each));
    const isAlone = people.length < 2;
    this.#bar.hidden = isAlone && !this.#keep;
    for (const name of ["people", "lead"]) this.#part(name).hidden = isAlone;
    this.#part("people").textContent = this.#texts.users
      .replace("{n}", people.length)
      .replace("{names}", () => names.join(", "));
    this.#part("lead").setAttribute("aria-pressed", this.#isLeading);
    const follow = this.#part("follow");
    follow.hidden = !other;
    follow.textContent = other && this.#texts.follow.replace("{name}", () => this.#nameOf(other));
    follow.setAttribute("aria-pressed", this.#isFollowing);
    this.#part("shapes").hidden = Boolean(other);
    for (const button of this.#shapes) {
      button.disabled = this.#annotations.all.length >= MOST_ANNOTATIONS;
      button.setAttribute("aria-pressed", button.dataset.shape === this.#annotations.tool);
    }
    const marks = this.#annotations.all;
    this.#part("keep").hidden = Boolean(other) || !this.#keep;
    this.#part("keep").disabled = !marks.length || marks === this.#kept;
    if (marks !== this.#kept) this.#part("kept").textContent = "";
    this.#annotations.canRemove = !other;
    this.#annotations.pointing = other ? view : null;
    this.#annotations.paint();
  }

  /** Store the annotations in the clinic's archive, and say whether that has worked. */
  async #keepAnnotations() {
    const marks = this.#annotations.all;
    const say = (text) => {
      this.#part("kept").textContent = text;
      this.#part("kept").scrollIntoView({ block: "nearest", inline: "start" }); // on a telephone
    };
    this.#kept = marks;
    this.#show();
    try {
      await this.#keep({ marks, name: this.#part("name").value });
      if (this.#kept === marks) say(this.#texts.annotations_kept);
    } catch (error) {
      this.#kept = null;
      this.#show();
      say(error.message);
    }
  }

  // ------------------------------------------------------------ what is shown

  /** What this person sees, as others can show it. */
  get #view() {
    const { frame, series, window, inverted, zoom, pan, mirrored, turns } = this.#picture;
    const { center, width, shape } = window ?? {};
    return {
      image: frame?.instance.uid ?? (series ?? this.#viewer.studies[0].main).frames[0].instance.uid,
      frame: frame?.number ?? 1,
      window: width ? { center, width, shape } : null, // a table is too long
      inverted,
      zoom,
      pan,
      mirrored,
      turns,
    };
  }

  #onPaint(picture) {
    this.#annotations.paint(picture);
    if (picture !== this.#picture || !picture.series) return;
    if (this.#isLeading) this.#sendSoon();
    else if (
      this.#isFollowing &&
      this.#known.view &&
      JSON.stringify(this.#view) !== this.#followed
    ) {
      this.#isFollowing = false; // the user has looked at something else
      this.#show();
    }
  }

  /** Show what the leader sees. */
  #follow() {
    const { view } = this.#known;
    if (!view || this.#isLeading || !this.#isFollowing) return;
    const { studies, pictures } = this.#viewer;
    const wanted = studies[0].find(view.image, view.frame);
    if (wanted) {
      const same = [this.#picture, ...pictures].filter(({ series }) => series === wanted.series);
      const there = same.find(({ index }) => index === wanted.index);
      if (there) this.#viewer.activate(there);
      else this.#viewer.choose(wanted, pictures.indexOf(same[0] ?? this.#picture));
      for (const each of pictures) each.isUsed = Boolean(each.series);
    }
    const picture = this.#picture;
    if (JSON.stringify(lookOf(this.#view)) !== JSON.stringify(lookOf(view))) picture.use(lookOf(view));
    this.#followed = JSON.stringify(this.#view);
  }

  // ------------------------------------------------------------ leading

  #toggleLead() {
    if (this.#isLeading) this.#send({ leads: false });
    else this.#lead({});
  }

  /** Show the others what this person sees, and something else. */
  #lead(more) {
    this.#known.leader = this.#known.you;
    this.#send({ leads: true, view: this.#view, ...more });
    this.#show();
  }

  #point(event) {
    this.#pointer = null;
    if (event && this.#picture.drawnFrame && this.#picture.element.contains(event.target)) {
      const { left, top } = this.#picture.element.getBoundingClientRect();
      this.#pointer = this.#picture.toImage([event.clientX - left, event.clientY - top]);
    }
    if (this.#isLeading) this.#sendSoon();
  }

  #sendSoon() {
    this.#timer ||= setTimeout(
      () => {
        this.#timer = 0;
        const view = { ...this.#view, pointer: this.#pointer };
        if (!this.#isLeading || JSON.stringify(view) === this.#sent) return;
        this.#sent = JSON.stringify(view);
        this.#sentAt = performance.now();
        this.#send({ view });
      },
      this.#sentAt + PAUSE_MS - performance.now(),
    );
  }
}
