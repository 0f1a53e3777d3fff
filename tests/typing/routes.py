"""The routes of docs/guides/results.md."""

import secrets

from flask import Flask, abort, session

from flask_jobs import Jobs, JobState

app = Flask(__name__)
jobs = Jobs()


@jobs.task("reports.export", keep_result=3600)  # seconds, or a timedelta
def export(year: int) -> str:
    return f"/files/orders-{year}.csv"


@app.post("/exports/<int:year>")
def start_export(year: int) -> tuple[dict[str, str], int]:
    owner = session.setdefault("owner", secrets.token_hex())  # or the logged-in user's id
    return {"id": jobs.dispatch(export(year), meta={"owner": owner}).id}, 202


@app.get("/exports/<job_id>")
def export_status(job_id: str) -> dict[str, object]:
    info = jobs.find_job(job_id, of=export)  # JobInfo[str] | None
    if info is None or "owner" not in session or info.meta.get("owner") != session["owner"]:
        abort(404)
    times = {"started_at": info.started_at, "ended_at": info.ended_at}
    url = info.value if info.state is JobState.DONE else None
    return {"state": info.state, "progress": info.progress, "url": url, **times}
