"""Monitors a connection: its findings, status and metrics.

A check has three stages, which `status.read_findings` runs in order:

1. `reading` collects a `snapshot.Snapshot`. It reads costly details only where cheap figures call for them.
2. `rules.assess` turns the snapshot into findings. It is a pure function, with no store and no clock.
3. The leader writes what later checks cannot work out again. Other processes write nothing.

A finding is identified by its kind, subject and cause. The leader's `supervisor.alerts` moves it through these states:

========  ===============================================  ========  ==================
From      When                                             To        Signal
========  ===============================================  ========  ==================
absent    a check finds it                                 open      ``finding_opened``
open      a check finds neither it nor a related finding   missing
missing   a check finds it, or a related finding           open
missing   two minutes have passed                          absent    ``finding_closed``
========  ===============================================  ========  ==================

Findings are related if they have the same job name or the same innermost error. One that opens while a related one is
open is a follow-up. A finding whose job has recovered is no longer related to any other.

An outage of the store stops these checks. `supervisor.outages` reports it, and has new findings wait after it.
"""
