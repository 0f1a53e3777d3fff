"""Retry the failed jobs up to a cursor, optionally only some chunks. Print their number and the peak memory."""

import json
import sys

from flask_jobs._internal.ids import new_id
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from tests.support.memory import peak_memory

file, upto, chunks = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
driver = DatabaseDriver(open_engine(f"sqlite:///{file}"))
retried = 0
while chunks and (chunk := driver.retry_many(new_id, upto=upto)):
    retried += len(chunk)
    chunks -= 1
print(json.dumps({"retried": retried, "megabytes": peak_memory()}))
