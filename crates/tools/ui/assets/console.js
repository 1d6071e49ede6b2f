// What the pages need beyond HTML. Every page works without it.
"use strict";

// The theme is set before the first paint.
const root = document.documentElement;
try {
  if (localStorage.theme) root.dataset.theme = localStorage.theme;
} catch {
  // The browser has no storage for this site.
}

function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  root.dataset.theme = (root.dataset.theme ?? system) === "dark" ? "light" : "dark";
  try {
    localStorage.theme = root.dataset.theme === system ? "" : root.dataset.theme;
  } catch {
    // The choice then holds for this page.
  }
}

function copy(button) {
  const show = (text) => {
    button.textContent = text;
    setTimeout(() => (button.textContent = "Copy"), 1500);
  };
  const text = button.previousElementSibling.textContent;
  navigator.clipboard.writeText(text).then(() => show("Copied"), () => show("Not allowed"));
}

const pause = (milliseconds) => new Promise((resume) => setTimeout(resume, milliseconds));

// Replaces a part of the page with its next state (`live` in src/html/parts.rs).
async function follow(part) {
  while (part.dataset.follow) {
    const isRefresh = "after" in part.dataset;
    if (isRefresh) await pause(Number(part.dataset.after));
    // Each refresh is a recorded call, and would take the keyboard's focus away.
    while (isRefresh && (document.hidden || part.contains(document.activeElement))) await pause(500);
    let page;
    try {
      const response = await fetch(part.dataset.follow);
      page = new DOMParser().parseFromString(await response.text(), "text/html");
    } catch {
      return stop(part, "The console does not respond");
    }
    const next = page.getElementById(part.id);
    if (!next) return stop(part, page.querySelector("h1")?.textContent);
    if (!isRefresh) next.querySelector("tbody")?.prepend(...part.querySelectorAll("tbody > tr"));
    part.replaceWith(next);
    part = next;
  }
}

function stop(part, why) {
  const notice = Object.assign(document.createElement("div"), { className: "notice warning", role: "alert" });
  const link = Object.assign(document.createElement("a"), { href: part.dataset.follow, textContent: "Try again" });
  notice.append(`This part no longer updates. ${why}. `, link);
  part.querySelector(".progress")?.remove();
  part.prepend(notice);
}

addEventListener("DOMContentLoaded", () => document.querySelectorAll("[data-follow]").forEach(follow));

addEventListener("click", ({ target }) => {
  if (target.matches("[data-theme-switch]")) switchTheme();
  if (target.matches("[data-copy]")) copy(target);
});

addEventListener("keydown", (event) => {
  const search = document.querySelector("[role=search] input[type=text]");
  if (event.key === "/" && search && !event.target.matches("input, textarea, select")) {
    event.preventDefault();
    search.focus();
  }
});

// A second click would send a change twice.
addEventListener("submit", (event) => {
  const form = event.target;
  if (form.method !== "post" || event.submitter?.hasAttribute("data-download")) return;
  if (form.ariaBusy) event.preventDefault();
  form.ariaBusy = "true";
  setTimeout(() => (form.ariaBusy = null), 5000);
});
addEventListener("pageshow", () => document.querySelectorAll("form").forEach((form) => (form.ariaBusy = null)));

// An address stays short without the filters that are not set.
addEventListener("formdata", ({ target, formData }) => {
  if (target.method !== "get") return;
  for (const [name, value] of [...formData]) if (value === "") formData.delete(name);
}, true);
