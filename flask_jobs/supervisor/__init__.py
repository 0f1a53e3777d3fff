"""The supervisor: starts worker processes, watches them, and rescues the jobs of dead ones.

What happens when a worker process is killed:

1. `Supervisor._check_process` notices: SIGCHLD wakes the supervisor, which polls each process.
2. `Supervisor._handle_exit` reads from the scoreboard which jobs the process held, as a `DeadWorker`.
3. `Rescuer` settles them in the store: finished jobs are acknowledged, unstarted ones return to their queue, and
   `execution.policy` decides whether a running one is retried or fails.
4. `HookQueue` sends the ids of failed jobs to a live worker, which calls their `failed()`.
5. `next_restart` decides when a new process starts in the dead worker's slot, and `WorkerStarter` starts it.
"""
