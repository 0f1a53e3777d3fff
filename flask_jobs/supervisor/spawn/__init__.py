"""The three ways a worker process starts. `supervisor.slots.WorkerStarter` chooses between them.

| module        | used for                   | how                                                              |
|---------------|----------------------------|------------------------------------------------------------------|
| `command`     | any worker, by default     | runs the supervisor's command line again                         |
| `early`       | the first worker, on Linux | forks before the app is loaded                                   |
| `fork_server` | `--preload`                | forks from a process that has loaded the app (see `preload`)     |
"""
