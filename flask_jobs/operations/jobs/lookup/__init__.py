"""Answers "what has become of this job?" for `find_job`, the commands and the dashboard.

`finder.JobFinder` asks three sources, in this order:

1. The live jobs: those that are stored, have failed, or are planned by their chain or batch.
2. The history, which has the outcome of each job that has left the store.
3. `fallback.FallbackReader`, which reads notes. Workers up to version 0.3 and connections with ``keep_history=0`` leave
   nothing else.

A job's record only adds its result, progress and metadata. `infos` builds the answer, and never reads the store.
"""
