"""The shop workload: a route inserts an order and dispatches a job, which loads the row, changes it and commits.

`app` is the application that all libraries share. Each `with_*` module adds one library to it, and defines
`prepare()`, `commit_and_dispatch(order)` and `BULK`, which maps the name of a job to a function that dispatches one
such job for each of the given numbers, as fast as the library allows.
"""
