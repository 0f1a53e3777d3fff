// Every page and every action works without this script.
"use strict";

const all = (selector, inside = document) => [...inside.querySelectorAll(selector)];
document.documentElement.dataset.scripted = "";

// The server writes instants in the zone of the browser once it knows it.
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
const remember = (name, value) => (document.cookie = `flask_jobs_${name}=${value}; path=/; max-age=31536000; samesite=lax`);
if (zone) remember("zone", zone);

// Buttons: tick all jobs of a list, copy a text, show the keys.
document.addEventListener("click", (event) => {
  const button = event.target.closest("button");
  if (!button) return;
  if ("tick" in button.dataset) {
    const boxes = all("input[type=checkbox]:enabled", button.form);
    const ticked = boxes.some((box) => !box.checked);
    for (const box of boxes) box.checked = ticked;
    button.textContent = ticked ? "Deselect all" : "Select all";
  } else if ("copy" in button.dataset) {
    navigator.clipboard?.writeText(button.dataset.copy).then(() => (button.textContent = "Copied"));
  } else if ("keys" in button.dataset) {
    keys.showModal();
  }
});

// After a portion of many jobs the next one is asked for.
const portion = document.querySelector("form[data-next]");
if (portion) setTimeout(() => portion.requestSubmit(), 500);

// Keys. The choice to switch them off stays in this browser.
const keys = document.getElementById("keys");
const switchKeys = keys?.querySelector("[value=switch]");
const areOff = () => document.cookie.includes("flask_jobs_keys=off");
const nameSwitch = () => (switchKeys.textContent = areOff() ? "Enable shortcuts" : "Disable shortcuts");
if (keys) nameSwitch();
keys?.addEventListener("close", () => {
  if (keys.returnValue !== "switch") return;
  remember("keys", areOff() ? "on" : "off");
  keys.returnValue = "";
  nameSwitch();
});

const step = (by) => {
  const rows = all("main tbody tr, main .findings li, main .causes li").filter((row) => row.querySelector("a"));
  const next = rows.findIndex((row) => row.contains(document.activeElement)) + by;
  rows[Math.max(0, Math.min(next, rows.length - 1))]?.querySelector("a").focus();
};

const actions = {
  "/": () => document.querySelector("input[type=search]").select(),
  "?": () => keys.showModal(),
  j: () => step(1),
  k: () => step(-1),
  x: () => document.activeElement.closest("tr")?.querySelector("input[type=checkbox]:enabled")?.click(),
};
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || !keys || keys.open || areOff()) return;
  if (!(event.key in actions) || event.target.closest("input:not([type=checkbox]), textarea, select")) return;
  event.preventDefault();
  actions[event.key]();
});

// Parts of a page renew themselves, unless somebody works with them.
const isBusy = () =>
  document.hidden ||
  !getSelection().isCollapsed ||
  document.querySelector("details[open], dialog[open], main input:checked, main :is(a, button, summary):hover, main :is(input, textarea, select):focus, main :is(button, summary):focus-visible");

// The words for an instant, as the server writes them.
const spoken = (seconds) => {
  const units = [[100, 1, "s"], [100, 60, "min"], [48, 3600, "h"], [Infinity, 86400, "d"]];
  const [, size, unit] = units.find(([most, size]) => Math.round(seconds / size) < most);
  return `${Math.round(seconds / size).toLocaleString("en")} ${unit}`;
};
const tellTime = () => {
  for (const time of all("time")) {
    const ahead = (new Date(time.dateTime) - Date.now()) / 1000;
    time.textContent = Math.abs(ahead) < 1 ? "now" : ahead > 0 ? `in ${spoken(ahead)}` : `${spoken(-ahead)} ago`;
  }
};

// Shown while there is no answer, with the time of the last one.
const stale = document.getElementById("stale");
const noteAnswer = () => (stale.querySelector("time").dateTime = new Date().toISOString());
if (stale) noteAnswer();

// The previous page's counts are shown first, so that the navigation does not shift.
const countsUrl = document.querySelector("[data-counts]")?.dataset.counts;
const countsKey = new URL(countsUrl ?? "", location.href).href;
const showCounts = (counts) => all("[data-count]").forEach((badge) => (badge.textContent = counts[badge.dataset.count] ?? ""));
const loadCounts = async () => {
  if (!countsUrl) return;
  try {
    showCounts(JSON.parse(sessionStorage.getItem(countsKey)) ?? {});
    const counts = await (await fetch(countsUrl, { redirect: "error" })).json();
    sessionStorage.setItem(countsKey, JSON.stringify(counts));
    showCounts(counts);
  } catch {
    showCounts({});
  }
};
loadCounts();

const expired = document.getElementById("expired");
let known = "";
const renew = async () => {
  let pause = 5000;
  if (!isBusy()) {
    const began = performance.now();
    try {
      // Only a job's page redirects, to its retry. Any other redirect leads to a login page, possibly on another site.
      const redirect = document.getElementById("job") ? "follow" : "manual";
      const answer = await fetch(location.href, { redirect, headers: { "If-None-Match": known, Accept: "text/html" } });
      if (answer.status !== 503) pause = Math.max(pause, 20 * (performance.now() - began));
      expired.hidden = answer.headers.has("X-Jobs-Authorized") || [304, 429].includes(answer.status) || answer.status >= 500;
      if (!expired.hidden) [known, document.title] = ["", "Session expired"];
      stale.hidden = answer.status < 400 || !expired.hidden || document.getElementById("unavailable") !== null;
      if (answer.status < 400 && expired.hidden) noteAnswer();
      if (answer.status === 304) known = answer.headers.get("ETag") ?? known;
      const page = answer.status === 200 && new DOMParser().parseFromString(await answer.text(), "text/html");
      if (page && expired.hidden && !isBusy()) {
        if (answer.redirected) history.replaceState(null, "", answer.url);
        known = answer.headers.get("ETag") ?? "";
        document.title = page.title;
        loadCounts();
        for (const part of all("[data-live]")) {
          const news = page.getElementById(part.id);
          if (!news) return location.reload(); // the store answers again, and this was the page that said it does not
          if (news.innerHTML === part.innerHTML) continue;
          const focused = part.contains(document.activeElement) && document.activeElement.getAttribute("href");
          part.replaceWith(news);
          if (focused) all("a", news).find((link) => link.getAttribute("href") === focused)?.focus({ preventScroll: true });
        }
      }
    } catch {
      stale.hidden = false;
    }
    tellTime();
  }
  setTimeout(renew, pause);
};
if (document.querySelector("[data-live]")) setTimeout(renew, 5000);
