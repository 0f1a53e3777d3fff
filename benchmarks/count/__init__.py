"""Counts the instructions and round trips of one shop job or request. Unlike wall time, they repeat on a busy machine.

`callgrind` runs the real command under valgrind. Inside that process, `probe` counts from the end of one job to the
end of a later one. `readings` stores the accepted counts in `readings.json`, and `comparison` compares new counts with
them and with the targets. The instructions of the servers and the kernel are not counted.

`traffic` counts what a job costs the store, in round trips and statements. It runs at full speed through proxies, so
its counts include polls and heartbeats, and have a wider tolerance.
"""
