"""The shop workload: a route inserts an order and dispatches a job, which loads the row, changes it and commits.

`app` is the application that all libraries share. Each `with_*` module adds one library to it, and defines
`prepare()` and `commit_and_dispatch(order)`.
"""
