"""Results, metadata, steps, waits and atomic jobs. All of them keep their state in one record per job.

A record's state follows from its content, a `RecordData`:

- absent: the job has not needed a record yet, or the record has been deleted.
- empty: it has no steps or cursors. It may hold metadata, or note that a first step may have committed.
- checkpointed: it has steps or cursors, from which the next attempt resumes.
- waiting: it is checkpointed, and has a wait (a cursor with `WAIT_PREFIX`) but no step of that name.
- finished: the job has succeeded. It holds the return value if the job has `keep_result`.

An attempt makes these transitions, all through its `RecordWriter`:

- absent to empty: `Claim.acquire`. A job with `keep_result`, `atomic` or metadata claims its record before it is
  rebuilt, and any other job at its first step, cursor, wait or metadata update.
- to checkpointed: `DurableSteps`, when a step returns or a cursor is committed.
- to waiting: `DurableWaits`, before the job yields. A later attempt stores the end of the wait as a step.
- to finished: `Checkpoints.conclude` once the middleware has returned, or `Checkpoints.call_body` for an atomic job.

A record also says how the job got there. `paused_at` names the wait, step or cursor at which it paused, and `Replay`
checks that it comes back. `errors` has the errors that it caught from steps, and `CaughtErrors` raises them again.

A failure or release keeps the steps and cursors. Outside an attempt:

- a manual retry moves the record to the new job id, and `flask jobs retry --from-start` empties it first.
- `delete_old_records` deletes an expired record, unless its job is still stored or has failed, or its chain or batch
  needs it. The leader calls it, and workers do occasionally when they claim a record.

Invariants:

- Only a live reservation can claim a record, and only the holder of the latest fencing token can write it.
- A checkpoint is never stored before its work is committed. An atomic job commits both in one transaction. Any other
  job commits its session first, so a crash in between repeats that step.
- A record is finished before the job is acknowledged, and an attempt that claims a finished record succeeds at once.
  During a store outage, a non-atomic job without a result may be acknowledged without that write.
- A job does not resume from the record of an earlier job with the same id: the claim empties it.
- Once `RecordWriter` has ended an attempt, the job cannot change the outcome by catching the exception.

Why a job was skipped, cancelled or forgotten is stored in a note instead (see `endings`), as is its last progress.
"""
