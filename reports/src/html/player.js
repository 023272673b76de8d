// The step player. The page already contains every step, so this script only chooses what is
// visible. The fragment of the URL holds that choice: `#cases` or `#run=2&step=5`.
"use strict";

const root = document.documentElement;
const overview = document.getElementById("cases");
const runs = [...document.querySelectorAll(".run")];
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
  const { top, bottom } = rows.getBoundingClientRect();
  if (top < view.top + header || bottom > view.bottom) {
    timeline.scrollTop += (top + bottom - view.top - header - view.bottom) / 2;
  }
  const { left, right } = rows.querySelector(".event")?.getBoundingClientRect() ?? view;
  if (left < view.left || right > view.right) {
    timeline.scrollLeft += (left + right - view.left - view.right) / 2;
  }
}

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
    if (number === Math.max(step, 1)) reveal(run.querySelector(".timeline"), rows);
  }
}

/** Shows a step and puts it in the URL, without adding to the browser's history. */
function goTo(run, step) {
  showStep(run, step);
  location.replace(`#run=${run.dataset.run}&step=${sliderOf(run).value}`);
}

/** Moves the player as the key does, and returns whether the key has a meaning. */
function press(run, key) {
  const { valueAsNumber: step, max } = sliderOf(run);
  const target = { ArrowLeft: step - 1, k: step - 1, ArrowRight: step + 1, j: step + 1, Home: 0, End: max }[key];
  if (target !== undefined) goTo(run, target);
  return target !== undefined;
}

/** Shows the page that the URL names. A report with a single run opens with that run. */
function route() {
  const parameters = new URLSearchParams(location.hash.slice(1));
  const start = !location.hash && runs.length === 1 ? runs[0] : overview;
  const next = runs[parameters.get("run") - 1] ?? start;
  if (next !== page) {
    for (const section of [overview, ...runs]) section.hidden = section !== next;
    const heading = next.querySelector("h1");
    document.title = `${heading.textContent} · Rowlock`;
    if (page) heading.focus();
    scrollTo(0, 0);
    page = next;
  }
  if (page !== overview) showStep(page, parameters.get("step") ?? page.dataset.start);
}

for (const run of runs) {
  const slider = sliderOf(run);
  slider.addEventListener("input", () => showStep(run, slider.value));
  slider.addEventListener("change", () => goTo(run, slider.value));
  run.addEventListener("click", ({ target }) => {
    const button = target.closest("[data-key]");
    const rows = target.closest("[data-step]");
    if (button) press(run, button.dataset.key);
    else if (rows && !target.closest("a")) goTo(run, rows.dataset.step);
  });
}

addEventListener("keydown", (event) => {
  if (page === overview || event.altKey || event.ctrlKey || event.metaKey || event.shiftKey) return;
  if (press(page, event.key)) event.preventDefault();
});

document.getElementById("theme").addEventListener("click", () => {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  root.dataset.theme = (root.dataset.theme ?? system) === "dark" ? "light" : "dark";
});

addEventListener("hashchange", route);
root.classList.add("scripted");
route();
