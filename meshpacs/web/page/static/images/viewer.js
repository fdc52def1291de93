/** Shows studies in one, two or four panes: which series is where, and how the panes follow each other. */

import { Frames, keyOf } from "./frames.js";
import { counterpart, hang, named, projectionsOf, usualLook } from "./hanging.js";
import { canLink, indexAt, ScrollLinks } from "./linking.js";
import { Measured } from "./measurements.js";
import { Picture } from "./picture.js";
import { accept } from "./placing.js";
import { Study } from "./study.js";

export class Viewer {
  /** The opened study, and then its priors. */
  studies = [];
  /** The pictures of the visible panes. */
  pictures = [];
  /** Also the hidden ones, which keep what they show. */
  panes = [];
  /** The picture on which the tools work. */
  active = null;
  /** The UIDs of the studies that the node takes for the opened study's patient's. */
  samePatient = new Set();
  hasFirstPicture = false;
  links = new ScrollLinks(this.panes);
  areWindowsLinked = false;
  measured = new Measured();

  /** Called once the first picture stands, which nothing delays. */
  onFirstPicture = () => {};
  /** Called with a picture after it was drawn. */
  onPaint = () => {};
  /** Called with a study's UID and "save" or "print" first: the response to its audit entry. */
  noteExport = async () => Response.error();
  /** Called with a study and the body of `POST …/marks`; it returns once the study shows them. */
  saveMarks = async () => {};
  /** Called with a study, the UID of a series that a user has added, and the question to ask. Returns what has happened. */
  removeSeries = async () => "";
  /** Called with a study. Returns its reports, as `for_viewer` of the node describes them. */
  loadReports = async () => [];

  #template;
  #replaced = new Map(); // by picture: {frame, look} of the opened study, whose place a prior has taken
  #tools = null; // the first picture does not wait for them
  #isArranged = false; // whether a user has chosen the number of panes
  #isFollowing = false;
  #hanging = 0;
  #afterFirstPicture = () => {};

  /** `view` comes from the template `viewer.html`; `source` has the methods of `DicomWebSource`. */
  constructor(view, source) {
    this.view = view;
    this.texts = JSON.parse(view.dataset.texts);
    this.frames = new Frames(source);
    this.#template = view.querySelector(".picture").cloneNode(true);
    import("./tools.js").then(({ Tools }) => (this.#tools = new Tools(this)).show());
    this.frames.onLoaded((key) => this.#showLoaded(key));
    this.measured.addEventListener("change", () => {
      for (const picture of this.pictures) picture.paint();
      this.#tools?.show();
    });
    const uids = view.querySelector(".pictures").dataset.studies.split(",");
    this.#setPanes(uids.length);
    uids.forEach((uid, pane) => this.addStudy(uid, pane));
  }

  // ------------------------------------------------------------ panes

  #addPane() {
    const index = this.panes.length;
    const element = index ? this.#template.cloneNode(true) : this.view.querySelector(".picture");
    element.setAttribute("aria-label", this.texts.picture.replace("{n}", index + 1));
    if (index) element.autofocus = false;
    const picture = new Picture(element, this);
    accept(element, index);
    picture.onChange = (what) => this.#onChange(picture, what);
    this.panes.push(picture);
    this.active ??= picture;
    Object.assign(picture, { mode: this.active.mode, areStatesShown: this.active.areStatesShown });
  }

  /** Show one, two or four panes, and at least so many. */
  #setPanes(least) {
    const count = least > 2 ? 4 : least;
    while (this.panes.length < count) this.#addPane();
    this.pictures = this.panes.slice(0, count);
    const grid = this.view.querySelector(".pictures");
    grid.dataset.panes = count;
    this.panes.forEach((picture, i) => {
      if (i < count === picture.element.isConnected) return;
      if (i < count) grid.append(picture.element);
      else picture.element.remove();
      picture.setVisible(i < count);
    });
    this.activate(this.pictures.includes(this.active) ? this.active : this.pictures[0]);
    this.#showChanges();
  }

  /** Show the number of panes that a user has chosen. New ones get the next series of the study. */
  arrange(count) {
    this.#isArranged = true;
    this.#setPanes(count);
    for (const picture of this.pictures) {
      picture.isUsed ||= Boolean(picture.series);
      const series = !picture.study && this.#freeSeries();
      if (series) this.#open(picture, { series }, true);
    }
  }

  /** The next series of the opened study that no pane shows. */
  #freeSeries() {
    const all = this.studies[0].series;
    const at = all.length && all.indexOf(this.studies[0].main);
    const isFree = (series) => series.kind !== "other" && !this.pictures.some((each) => each.series === series);
    return [...all.slice(at), ...all.slice(0, at)].find(isFree);
  }

  activate(picture) {
    const isOther = this.active !== picture;
    this.active = picture;
    for (const each of this.panes) each.element.classList.toggle("active", each === picture);
    if (!isOther) return;
    this.#tools?.show();
    for (const each of this.pictures) each.paint();
  }

  /**
   * Show what a user has chosen: {series, index}. Without the index of a pane, it goes to the active
   * one; but if two panes compare two studies, each keeps its side.
   */
  choose(wanted, pane) {
    if (pane >= this.pictures.length) this.arrange(pane + 1);
    const own = this.pictures.filter(({ study }) => study === wanted.series.study);
    const compares = this.pictures.length === 2 && own.length === 1 && this.pictures.every(({ study }) => study);
    const picture = this.pictures[pane] ?? (compares ? own[0] : this.active);
    this.#open(picture, wanted, true);
    this.activate(picture);
    return picture;
  }

  /** Show an image that a document names beside that document, a key image in its `view`. */
  showBeside(document, wanted, view) {
    const others = this.pictures.filter((each) => each !== document);
    const picture = others.find(({ series }) => series === wanted.series) ?? others[0];
    this.choose(wanted, picture ? this.pictures.indexOf(picture) : 1).element.focus();
    if (view) this.active.showKeyImage(view);
  }

  #open(picture, { series, index, look }, isUsed) {
    picture.isUsed = isUsed;
    if (series !== picture.series || index === undefined) {
      this.#quietly(() => picture.open(series, index));
      const leader = this.pictures.find((each) => this.links.positionIn(picture, each) !== null);
      if (leader && index === undefined) this.#follow(leader, [picture]);
      const [lit] = this.#linkedWindows(picture);
      if (lit) this.#quietly(() => picture.setWindow(lit.window));
    }
    if (index !== undefined) picture.go(index);
    if (look) picture.use({ ...picture.look, ...look });
    this.#showChanges();
  }

  /** Show what depends on the series in all panes. */
  #showChanges() {
    const shown = this.pictures.map(({ series }) => series).filter(Boolean);
    for (const study of this.studies) {
      study.showChosen(shown);
      if (this.hasFirstPicture && study.contents) study.prepare(shown);
    }
    for (const picture of this.pictures) {
      picture.series?.study.noteShown(picture);
      picture.paint();
    }
    this.#tools?.show();
    this.view.dispatchEvent(new Event("studies-shown"));
  }

  // ------------------------------------------------------------ studies

  /** Let a pane wait for a study, or show one that is there. */
  addStudy(uid, pane) {
    if (pane >= this.pictures.length) this.#setPanes(pane + 1);
    let study = this.studies.find((each) => each.uid === uid);
    if (!study) this.studies.push((study = new Study(this, uid)));
    if (study === this.studies[0] && study.contents) this.choose({ series: this.#freeSeries() ?? study.main }, pane);
    else {
      const { series, frame = series?.frames[0], look } = this.pictures[pane];
      if (series?.study === this.studies[0]) this.#replaced.set(this.pictures[pane], { frame, look });
      this.pictures[pane].wait(study);
      this.showStudy(study);
    }
    return study;
  }

  /** Close a prior. Its panes show what they did before; empty ones at the end go away. */
  removeStudy(study) {
    this.studies = this.studies.filter((each) => each !== study);
    study.remove();
    for (const picture of this.panes.filter((each) => each.study === study)) {
      const { frame, look } = this.#replaced.get(picture) ?? {};
      const wanted = frame && this.studies[0].find(frame.instance.uid, frame.number);
      this.#replaced.delete(picture);
      if (wanted) this.#quietly(() => this.#open(picture, { ...wanted, look }, true));
      else picture.wait(null);
    }
    this.#setPanes(Math.max(this.pictures.findLastIndex((each) => each.study) + 1, 1));
  }

  /** Show a study's newer list of series in its panes. Those that nobody has used yet choose again. */
  showStudy(study) {
    if (!this.studies.includes(study)) return;
    for (const picture of this.panes.filter((each) => each.study === study)) {
      const { frame, series } = picture;
      const sameImage = frame && study.find(frame.instance.uid, frame.number)?.series;
      const same = sameImage ?? study.series.find(({ key }) => key === series?.key);
      if (same) this.#quietly(() => picture.setSeries(same));
      else {
        picture.wait(study);
        if (study.contents && study === this.studies[0] && picture !== this.panes[0]) picture.wait(null);
      }
    }
    this.#showChanges();
    if (study.contents) this.#hang();
    else if (study.problem) this.prepareMore();
  }

  setSamePatient(uids) {
    this.samePatient = new Set(uids);
    for (const picture of this.panes) picture.showBadge();
  }

  /** Draw the pictures of a study again. */
  refresh(study) {
    for (const picture of this.panes) if (picture.study === study) picture.refresh();
    this.view.dispatchEvent(new Event("studies-shown"));
  }

  /** Choose for the panes that nobody has used. */
  async #hang() {
    const [study, ...priors] = this.studies;
    const turn = ++this.#hanging;
    const images = study.contents && !study.addressed ? projectionsOf(study) : [];
    const isFree = ({ isUsed }) => !isUsed;
    const put = (picture, wanted) => isFree(picture) && this.#suggest(picture, wanted);
    const mayHang = () => !priors.length && !this.#isArranged && this.pictures.every(isFree);
    const own = this.pictures.find((picture) => picture.study === study);
    const isHung = images.length > 1 && this.pictures.some(({ series }) => series?.study === study);
    if (own && study.contents && (!isHung || (this.hasFirstPicture && !own.series))) put(own, { series: study.main });
    const beside = (prior) => this.pictures.filter((picture) => picture.study === prior && prior.contents);
    for (const prior of priors) {
      const model = [this.active, own].find((picture) => picture?.series?.study === study);
      for (const picture of beside(prior).filter(isFree)) await this.#compare(picture, model);
    }
    if (!this.pictures.some(({ stack }) => stack.length)) this.prepareMore(); // a report, for example
    if (images.length < 2 || !mayHang()) return;
    const places = hang(await named(images, this.frames.source));
    if (turn !== this.#hanging || !places.length || !mayHang()) return;
    // The image that is on its way comes first, and has the whole line.
    const first = Math.max(places.findIndex((each) => each?.series === own?.series && each.index === own.index), 0);
    const show = (pane) => places[pane] && put(this.pictures[pane], { ...places[pane], look: usualLook(places[pane]) });
    this.#setPanes(places.length);
    this.#afterFirstPicture = () => turn === this.#hanging && places.forEach((_, pane) => show(pane));
    if (this.hasFirstPicture || !places[first]) return this.#afterFirstPicture();
    places.forEach((place, pane) => (pane === first ? show(pane) : this.pictures[pane].wait(place ? study : null)));
  }

  /** Open a series in a pane that nobody has used. If it is there, only a stack that has grown moves. */
  #suggest(picture, wanted) {
    const isThere = picture.series === wanted.series && wanted.index === undefined;
    if (!isThere || picture.hasChanged) this.#open(picture, wanted, false);
  }

  /** Show in a prior's pane what is most like the picture `model`: series, view, slice and window. */
  async #compare(picture, model) {
    const prior = picture.study;
    let wanted = { series: counterpart(prior, model?.series) };
    const images = model?.frame ? projectionsOf(prior) : [];
    if (images.length > 1) {
      const [own, ...others] = await named([{ series: model.series, index: model.index }, ...images], this.frames.source);
      const same = own?.name && others.findLast(({ name }) => name === own.name);
      wanted = same ? { ...same, look: usualLook(same) } : { ...images[0] };
    }
    if (picture.isUsed || picture.study !== prior || !prior.series.includes(wanted.series)) return;
    const isNew = picture.series !== wanted.series;
    // Only Hounsfield units mean the same in two studies.
    this.areWindowsLinked ||= isNew && [wanted, model].every((each) => each?.series.modality === "CT");
    this.#suggest(picture, wanted);
    if (isNew && model && canLink(picture, model) && this.links.positionIn(picture, model) === null) {
      const part = (model.index + 0.5) / model.stack.length;
      const direction = ({ stack, series }) => series.normal.map((each) => each * (stack.at(-1).position - stack[0].position));
      const isReversed = direction(picture).reduce((sum, each, i) => sum + each * direction(model)[i], 0) < 0;
      if (model.isUsed) picture.go(Math.floor((isReversed ? 1 - part : part) * picture.stack.length));
    }
  }

  #showLoaded(key) {
    if (!this.hasFirstPicture) return this.prepareMore();
    for (const study of this.studies) study.showLoaded(key);
    if (this.active.frame && keyOf(this.active.frame) === key) this.#tools?.show();
  }

  /** Load what else is needed, once the first picture stands or if there will be none. */
  prepareMore() {
    if (this.hasFirstPicture) return;
    this.hasFirstPicture = true;
    const next = () => {
      this.#afterFirstPicture();
      this.#showChanges();
      import("./tools.js").then(({ loadModules }) => loadModules());
      this.onFirstPicture();
    };
    if (document.hidden) setTimeout(next);
    else requestAnimationFrame(() => setTimeout(next));
  }

  // ------------------------------------------------------------ following each other

  #onChange(picture, what) {
    if (what === "active") this.activate(picture);
    if (what === "mode") for (const each of this.panes) each.mode = picture.mode;
    if (what === "index" && !this.#isFollowing) this.#follow(picture, this.pictures);
    if (what === "window" && !this.#isFollowing) this.#shareWindow(picture);
    if (what === "drawn") picture.series?.study.noteShown(picture);
    if (what === "drawn") for (const each of this.pictures) each.paint(); // their reference lines
    if (picture === this.active || what === "look") this.#tools?.show();
  }

  #quietly(change) {
    const before = this.#isFollowing;
    this.#isFollowing = true;
    change();
    this.#isFollowing = before;
  }

  #follow(moved, others) {
    for (const other of others) {
      const position = this.links.positionIn(other, moved);
      if (position === null) continue;
      other.isUsed ||= moved.isUsed;
      this.#quietly(() => other.go(indexAt(other, position)));
    }
  }

  /** The other pictures whose window is that of this one. */
  #linkedWindows(picture) {
    const isAlike = (other) => other !== picture && other.hasImages && other.series.modality === picture.series?.modality;
    return this.areWindowsLinked ? this.pictures.filter(isAlike) : [];
  }

  #shareWindow(picture) {
    for (const other of this.#linkedWindows(picture)) this.#quietly(() => other.setWindow(picture.window));
  }

  toggleWindowLink() {
    this.areWindowsLinked = !this.areWindowsLinked;
    this.#shareWindow(this.active);
  }
}
