"""Follows the app's SQLAlchemy sessions, so that no deferred job and no change of a running job is lost unreported.

Each watched session has a `CommitQueue` of deferred jobs. Its `TransactionState` has a `Frame` for the transaction and
for each open savepoint. While a job runs, a `WriteTracker` collects what the job's sessions lose. `session_events` and
`statement_events` update all three, and the rest of the library uses them through `transactions` and `base`.

**Events.** `after_transaction_create` opens a frame, and `after_begin` links a connection to the queue. Then:

- *Commit:* `before_commit`, the last flush, the connection's `commit`, `after_commit`, `after_transaction_end`.
  The first raises if the database has already rolled back the jobs' data. At the connection's `commit` (or two-phase
  prepare), jobs whose driver shares the only engine written to are stored inside the transaction. The last stores the
  other jobs, now that the session is free. If the session has joined an outer transaction, no COMMIT is sent, and the
  last event stores in that transaction where it can.
- *Rollback:* `after_rollback` empties the innermost frame, and `after_transaction_end` reports its jobs as discarded.
  A failed flush fires only the first; the second follows when the app calls `rollback()` or `close()`.
- *Close:* `expunge_all()`, which is replaced because it has no event, then `after_transaction_end` for each frame.
  If the request or job has failed, the jobs are discarded. Otherwise, a transaction that only read, without an error,
  needs no commit, and its jobs are stored. In any other case, or if the app deferred a job explicitly, the commit is
  missing: `JOBS_ON_MISSING_COMMIT` decides, and by default the jobs are discarded with a logged error.
- *Savepoint:* a release fires `before_commit`, `after_commit` and `after_transaction_end`, and moves the frame's jobs
  to the enclosing frame. A failure fires `after_rollback` instead of the first two. It discards only the jobs that were
  dispatched inside the savepoint, and they are reported when the outermost transaction ends.
- *Garbage collection* fires nothing, so the queue's finalizer reports its jobs as discarded.

**Writes.** `statements` classifies each statement. From the weakest evidence to the strongest:

==========================  =================================================  =======================================
`TransactionState`          the transaction has                                consequence
==========================  =================================================  =======================================
`defers_jobs`               run anything but a plain read, such as a lock      a dispatch waits for the transaction
`has_write_statement`       sent a write, even one that matched no row         its waiting jobs need the commit
`has_changes_to_lose`       changed data, or expunged unflushed changes        a rollback in a job is a `Loss`
`has_changed_data`          changes in the database (see `changed_engines`)    a close in a job is a `Loss`
==========================  =================================================  =======================================

Unflushed changes also defer a dispatch; `unflushed` finds them. A transaction that began before its session was watched
is assumed to have written.

**No loss goes unreported.** Every deferred job reaches its `CommitHandler` exactly once with its outcome: stored, or
discarded with a `Reason`. Every change that a running job can no longer commit becomes a `Loss`, which fails a
checkpoint or an atomic job. In any other job it is logged, unless the job called `rollback()` itself.
"""
