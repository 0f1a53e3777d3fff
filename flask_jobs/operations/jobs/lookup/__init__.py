"""Answers "what has become of this job?" for `find_job`, the commands and the dashboard.

The app asks through `queries.JobQuery`, which adds the jobs that wait for its commit. Operators ask through
`reports.find_job_to_show`, which puts an ending into words. Both use `finder.JobFinder`:

- `find_by_id` finds one job, and is cheap enough to poll.
- `search_everywhere` also asks a message broker and scans the notes.
- `find_in_bulk` finds many jobs at once, but not those that are only planned or noted.
- `find_by_digests` finds the jobs of a row or tag.

It asks three sources, in this order:

1. The live jobs: those that are stored, have failed, or are planned by their chain or batch.
2. The outcomes of the jobs that have left the store.
3. `fallback.FallbackReader`, which reads notes. Workers up to version 0.3 and connections with ``keep_history=0`` leave
   nothing else.

A job's record only adds its result, progress and metadata. `infos` builds the answer, and never reads the store.
"""
