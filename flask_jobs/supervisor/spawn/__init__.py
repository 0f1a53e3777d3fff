"""The three ways a worker process starts. `supervisor.slots.WorkerStarter` chooses between them.

| module        | used for                   | how                                                              |
|---------------|----------------------------|------------------------------------------------------------------|
| `command`     | any worker, by default     | runs the supervisor's command line again                         |
| `early`       | the first worker, on Linux | forks from the supervisor, if that is safe (see `fork_safety`)   |
| `fork_server` | `--preload`                | forks from a process that has loaded the app (see `preload`)     |
"""
