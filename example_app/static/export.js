// Updates the progress bar, and reloads the page when the export has finished.
async function poll() {
  try {
    const response = await fetch(location.href, { headers: { Accept: "application/json" }, cache: "no-store" });
    if (response.status === 404) return location.reload();
    const { has_ended, status, fraction } = await response.json();
    if (has_ended) return location.reload();
    document.querySelector("#status").textContent = status;
    document.querySelector("progress").value = fraction;
  } catch {
    document.querySelector("#status").textContent = "Reconnecting…";
  }
  setTimeout(poll, 500);
}

poll();
