// Every page and every action works without this script.
"use strict";

const all = (selector, root = document) => [...root.querySelectorAll(selector)];
document.documentElement.dataset.scripted = "";

// Send the browser's time zone to the server, which formats timestamps in it.
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
const setCookie = (name, value) => (document.cookie = `flask_jobs_${name}=${value}; path=/; max-age=31536000; samesite=lax`);
if (zone) setCookie("zone", zone);

// Buttons: select all jobs, copy text, show the keyboard shortcuts.
document.addEventListener("click", (event) => {
  const button = event.target.closest("button");
  if (!button) return;
  if ("tick" in button.dataset) {
    const boxes = all("input[type=checkbox]:enabled", button.form);
    const checked = boxes.some((box) => !box.checked);
    for (const box of boxes) box.checked = checked;
    button.textContent = checked ? "Deselect all" : "Select all";
  } else if ("copy" in button.dataset) {
    navigator.clipboard?.writeText(button.dataset.copy).then(() => (button.textContent = "Copied"));
  } else if ("keys" in button.dataset) {
    keys.showModal();
  }
});

// A bulk action submits its next chunk automatically.
const nextChunk = document.querySelector("form[data-next]");
if (nextChunk) setTimeout(() => nextChunk.requestSubmit(), 500);

// Keyboard shortcuts. A cookie records whether they are disabled.
const keys = document.getElementById("keys");
const shortcutToggle = keys?.querySelector("[value=switch]");
const shortcutsDisabled = () => document.cookie.includes("flask_jobs_keys=off");
const updateToggleLabel = () => (shortcutToggle.textContent = shortcutsDisabled() ? "Enable shortcuts" : "Disable shortcuts");
if (keys) updateToggleLabel();
keys?.addEventListener("close", () => {
  if (keys.returnValue !== "switch") return;
  setCookie("keys", shortcutsDisabled() ? "on" : "off");
  keys.returnValue = "";
  updateToggleLabel();
});

const moveFocus = (offset) => {
  const rows = all("main tbody tr, main .findings li, main .causes li").filter((row) => row.querySelector("a"));
  const next = rows.findIndex((row) => row.contains(document.activeElement)) + offset;
  rows[Math.max(0, Math.min(next, rows.length - 1))]?.querySelector("a").focus();
};

const actions = {
  "/": () => document.querySelector("input[type=search]").select(),
  "?": () => keys.showModal(),
  j: () => moveFocus(1),
  k: () => moveFocus(-1),
  x: () => document.activeElement.closest("tr")?.querySelector("input[type=checkbox]:enabled")?.click(),
};
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || !keys || keys.open || shortcutsDisabled()) return;
  if (!(event.key in actions) || event.target.closest("input:not([type=checkbox]), textarea, select")) return;
  event.preventDefault();
  actions[event.key]();
});

// Live sections refresh automatically, unless the user is interacting with the page.
const isBusy = () =>
  document.hidden ||
  !getSelection().isCollapsed ||
  document.querySelector("details[open], dialog[open], main input:checked, main :is(a, button, summary, input):hover, main :is(input, textarea, select):focus, main :is(button, summary):focus-visible");

// Formats a duration the same way as the server.
const formatDuration = (seconds) => {
  const units = [[100, 1, "s"], [100, 60, "min"], [48, 3600, "h"], [Infinity, 86400, "d"]];
  const [, size, unit] = units.find(([limit, size]) => Math.round(seconds / size) < limit);
  return `${Math.round(seconds / size).toLocaleString("en")} ${unit}`;
};
const updateTimes = () => {
  for (const time of all("time")) {
    const ahead = (new Date(time.dateTime) - Date.now()) / 1000;
    time.textContent = Math.abs(ahead) < 1 ? "now" : ahead > 0 ? `in ${formatDuration(ahead)}` : `${formatDuration(-ahead)} ago`;
  }
};

// Shown while refreshes fail, with the time of the last response.
const stale = document.getElementById("stale");
const recordResponse = () => (stale.querySelector("time").dateTime = new Date().toISOString());
if (stale) recordResponse();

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
// Another connection's health can change while this page does not.
if (document.querySelector(".site [data-count]")) setInterval(() => document.hidden || loadCounts(), 30000);

// On a phone the navigation scrolls sideways. The counts change its width.
const revealCurrentPage = () => {
  const link = document.querySelector("header nav [aria-current]");
  if (link) link.parentElement.scrollLeft = link.offsetLeft - (link.parentElement.clientWidth - link.offsetWidth) / 2;
};
loadCounts().then(revealCurrentPage);
revealCurrentPage();

const expired = document.getElementById("expired");
let etag = "";
const refresh = async () => {
  let delay = 5000;
  if (!isBusy()) {
    const started = performance.now();
    try {
      // Only a job's page redirects, to its retry. Any other redirect leads to a login page, possibly on another site.
      const redirect = document.getElementById("job") ? "follow" : "manual";
      const response = await fetch(location.href, { redirect, headers: { "If-None-Match": etag, Accept: "text/html" } });
      if (response.status !== 503) delay = Math.max(delay, 20 * (performance.now() - started));
      expired.hidden = response.headers.has("X-Jobs-Authorized") || [304, 429].includes(response.status) || response.status >= 500;
      if (!expired.hidden) [etag, document.title] = ["", "Session expired"];
      stale.hidden = response.status < 400 || !expired.hidden || document.getElementById("unavailable") !== null;
      if (response.status < 400 && expired.hidden) recordResponse();
      if (response.status === 304) etag = response.headers.get("ETag") ?? etag;
      const page = response.status === 200 && new DOMParser().parseFromString(await response.text(), "text/html");
      if (page && expired.hidden && !isBusy()) {
        if (response.redirected) history.replaceState(null, "", response.url);
        etag = response.headers.get("ETag") ?? "";
        document.title = page.title;
        loadCounts();
        for (const part of all("[data-live]")) {
          const updated = page.getElementById(part.id);
          if (!updated) return location.reload(); // the store has recovered, and this is the outage page
          if (updated.innerHTML === part.innerHTML) continue;
          const focused = part.contains(document.activeElement) && document.activeElement.getAttribute("href");
          part.replaceWith(updated);
          if (focused) all("a", updated).find((link) => link.getAttribute("href") === focused)?.focus({ preventScroll: true });
        }
      }
    } catch {
      stale.hidden = false;
    }
    updateTimes();
  }
  setTimeout(refresh, delay);
};
if (document.querySelector("[data-live]")) setTimeout(refresh, 5000);
