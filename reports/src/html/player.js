// The step player. The page already contains every step, so this script only chooses what is
// visible. The fragment of the URL holds that choice: `#cases`, `#run=2&step=5`, or
// `#row=1-crash` for the run of a row in the table of the first case.
"use strict";

const root = document.documentElement;
const overview = document.getElementById("cases");
const runs = [...document.querySelectorAll(".run")];
const rowRuns = [...document.querySelectorAll("[data-row]")];
let page = null;

const sliderOf = (run) => run.querySelector("input[type=range]");

/** Returns whether a list of ranges such as "0-3 7" contains the step. */
function contains(ranges, step) {
  return ranges.split(" ").some((range) => {
    const [first, last = first] = range.split("-").map(Number);
    return first <= step && step <= last;
  });
}

/** Scrolls the timeline, but not the page, so that the step's event is in view. */
function reveal(timeline, rows) {
  const view = timeline.getBoundingClientRect();
  const header = timeline.querySelector("thead").offsetHeight;
  const footer = timeline.querySelector(".unfold")?.offsetHeight ?? 0;
  const { top, bottom } = rows.getBoundingClientRect();
  if (top < view.top + header || bottom > view.bottom - footer) {
    timeline.scrollTop += (top + bottom - view.top - header - view.bottom + footer) / 2;
  }
  const { left, right } = rows.querySelector(".event")?.getBoundingClientRect() ?? view;
  if (left < view.left || right > view.right) {
    timeline.scrollLeft += (left + right - view.left - view.right) / 2;
  }
}

const foldsOf = (run) => [...run.querySelectorAll(".fold")];
const isOpen = (fold) => fold.querySelector("button").ariaExpanded === "true";

/** Returns the fold that hides a step, if there is one. */
const foldOver = (run, step) => foldsOf(run).find((fold) => !isOpen(fold) && contains(fold.dataset.steps, step));

function setOpen(run, folds, open) {
  for (const fold of folds) {
    fold.querySelector("button").ariaExpanded = open;
    const [first, last] = fold.dataset.steps.split("-").map(Number);
    for (let step = first, rows = fold; step <= last; step++) {
      rows = rows.nextElementSibling;
      rows.classList.toggle("folded", !open);
    }
  }
  run.querySelector(".unfold input").checked = foldsOf(run).every(isOpen);
}

/** Shows a step, and returns its number. A fold that hides the step stays closed. */
function showStep(run, wanted) {
  const slider = sliderOf(run);
  slider.value = wanted; // The slider clamps the value to the steps that exist.
  const step = slider.valueAsNumber;
  run.querySelector("output").value = `Step ${step} of ${slider.max}`;
  for (const element of run.querySelectorAll("[data-at]")) {
    element.hidden = !contains(element.dataset.at, step);
  }
  for (const rows of run.querySelectorAll("[data-step]")) {
    const number = Number(rows.dataset.step);
    rows.classList.toggle("future", number > step);
    rows.ariaCurrent = number === step ? "step" : null;
  }
  for (const fold of foldsOf(run)) fold.classList.toggle("current", contains(fold.dataset.steps, step));
  const number = Math.max(step, 1);
  const rows = foldOver(run, number) ?? run.querySelector(`[data-step="${number}"]`);
  if (rows && !rows.hidden) reveal(run.querySelector(".timeline"), rows);
  return step;
}

/** Shows a step, and opens the fold that hides it. */
function openStep(run, wanted) {
  const step = showStep(run, wanted);
  const fold = foldOver(run, step);
  if (!fold) return;
  setOpen(run, [fold], true);
  showStep(run, step);
}

/** Returns the nearest step in a direction (1 or -1) that is neither folded nor hidden, or `step` if there is none. */
function neighbor(run, step, direction) {
  let next = step + direction;
  while (foldOver(run, next) || run.querySelector(`[data-step="${next}"]`)?.hidden) next += direction;
  return next < 0 || next > sliderOf(run).max ? step : next;
}

/** Shows a step and puts it in the URL, without adding to the browser's history. */
function goTo(run, step) {
  openStep(run, step);
  location.replace(`#run=${run.dataset.run}&step=${sliderOf(run).value}`);
}

/** Moves the player as the key does, and returns whether the key has a meaning. */
function press(run, key) {
  const { valueAsNumber: step, max } = sliderOf(run);
  const direction = { ArrowLeft: -1, k: -1, ArrowRight: 1, j: 1 }[key];
  const target = direction ? neighbor(run, step, direction) : { Home: 0, End: max }[key];
  if (target !== undefined) goTo(run, target);
  return target !== undefined;
}

/** Shows the page that the URL names. A report with only one run of any kind opens with that run. */
function route() {
  const parameters = new URLSearchParams(location.hash.slice(1));
  const start = !location.hash && runs.length === 1 && rowRuns.length === 0 ? runs[0] : overview;
  const rowRun = rowRuns.find((section) => section.dataset.row === parameters.get("row"));
  const next = runs[parameters.get("run") - 1] ?? rowRun ?? start;
  if (next !== page) {
    for (const section of [overview, ...runs, ...rowRuns]) section.hidden = section !== next;
    const heading = next.querySelector("h1");
    document.title = `${heading.textContent} · Rowlock`;
    if (page) heading.focus();
    scrollTo(0, 0);
    page = next;
  }
  if (runs.includes(page)) openStep(page, parameters.get("step") ?? page.dataset.start);
}

for (const run of runs) {
  const slider = sliderOf(run);
  slider.addEventListener("input", () => showStep(run, slider.value));
  slider.addEventListener("change", () => goTo(run, slider.value));
  run.addEventListener("click", ({ target }) => {
    const button = target.closest("[data-key]");
    const rows = target.closest("[data-step]");
    const fold = target.closest(".fold");
    if (button) press(run, button.dataset.key);
    else if (fold) setOpen(run, [fold], !isOpen(fold));
    else if (rows && !target.closest("a")) goTo(run, rows.dataset.step);
    else if (target.closest(".jump")) run.querySelector(".player").scrollIntoView();
  });
  run.querySelector(".unfold input")?.addEventListener("change", ({ target }) => {
    setOpen(run, foldsOf(run), target.checked);
    showStep(run, slider.value);
  });
}

// A click in the timeline of a story shows the details of its target, and a second click hides them.
for (const lanes of document.querySelectorAll(".lanes")) {
  lanes.addEventListener("click", ({ target }) => {
    const button = target.closest("[data-shows]");
    if (!button) return;
    const chosen = button.ariaCurrent ? null : button;
    for (const other of lanes.querySelectorAll("[data-shows]")) other.ariaCurrent = other === chosen ? "true" : null;
    for (const detail of lanes.querySelectorAll("[data-detail]")) {
      detail.hidden = detail.dataset.detail !== (chosen?.dataset.shows ?? "");
    }
    lanes.querySelector("aside").scrollTop = 0;
    // In a narrow window, the details lie over the lower part of the timeline.
    chosen?.scrollIntoView({ block: "nearest" });
  });
}

/** Shows the cases that have the chosen status and contain every word of the search text. */
function filterCases({ currentTarget: filter }) {
  const words = filter.querySelector("input").value.toLowerCase().split(/\s+/);
  const status = filter.querySelector("select").value;
  for (const file of overview.querySelectorAll(".file")) {
    const heading = file.querySelector("header").textContent;
    const cases = [...file.querySelectorAll(".case")];
    for (const entry of cases) {
      const text = `${heading} ${entry.textContent}`.toLowerCase();
      entry.hidden = (status !== "" && entry.dataset.status !== status) || !words.every((word) => text.includes(word));
    }
    file.hidden = cases.every((entry) => entry.hidden);
  }
  const [shown, all] = [".case:not([hidden])", ".case"].map((selector) => overview.querySelectorAll(selector).length);
  filter.querySelector("[role=status]").textContent = shown < all ? `${shown} of ${all} ${filter.dataset.noun}s` : "";
}

document.getElementById("filter")?.addEventListener("input", filterCases);

addEventListener("keydown", (event) => {
  if (!runs.includes(page) || event.altKey || event.ctrlKey || event.metaKey || event.shiftKey) return;
  if (press(page, event.key)) event.preventDefault();
});

document.getElementById("theme").addEventListener("click", () => {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  root.dataset.theme = (root.dataset.theme ?? system) === "dark" ? "light" : "dark";
});

addEventListener("hashchange", route);
root.classList.add("scripted");
route();
