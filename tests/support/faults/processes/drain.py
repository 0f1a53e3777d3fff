"""Pop and ack until the queue is empty. Print each start (id, attempt, timestamp) and the number of reclaims."""

import json
import sys
import time

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.drivers.database import DatabaseDriver, open_engine

file, lease, pause = sys.argv[1], float(sys.argv[2]), float(sys.argv[3])
driver = DatabaseDriver(open_engine(f"sqlite:///{file}"), retry_after=lease)
starts, reclaims, settled = [], 0, []
while True:
    popped = driver.exchange(settled, ["default"], new_id(), Room(limit=1)).popped
    reclaims += len(popped.reclaimed)
    starts += [[r.envelope.id, r.attempt, r.now] for r in popped.reservations]
    settled = [Ack(r) for r in popped.reservations]
    if settled:
        time.sleep(pause)
    elif driver.size("default").delayed == 0 and driver.size("default").ready == 0:
        break
    else:
        driver.wait(["default"], timeout=5.0, stopping=lambda: False)
print(json.dumps({"starts": starts, "reclaims": reclaims}))
