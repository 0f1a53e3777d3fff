"""Process batch members and callbacks in several threads until stdin closes, then print the jobs they triggered.

Arguments: url, prefix (of Redis keys), threads. A job whose body is "fail" fails.
"""

import json
import sys
import threading

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, ErrorRecord, Fail, Room
from flask_jobs.drivers.database import DatabaseDriver, open_engine
from flask_jobs.drivers.redis.driver import RedisDriver

url, prefix, threads = sys.argv[1], sys.argv[2], int(sys.argv[3])
engine = None if url.startswith("redis:") else open_engine(url)
followed, errors, stale = [], [], []
stop_requested = threading.Event()


def open_driver():
    if engine is None:
        return RedisDriver(url, prefix=prefix, connection="redis", retry_after=60.0)
    return DatabaseDriver(engine, retry_after=60.0, owns_engine=False)


def work(limit):
    driver = open_driver()
    room = Room(limit, 1.0, {"shop.send-invoice": 0.001})
    settlements = []
    while settlements or not stop_requested.is_set():
        try:
            result = driver.exchange(settlements, ["default", "callbacks"], new_id(), room)
        except Exception as error:  # any error fails the test
            errors.append(repr(error))
            return
        stale.extend(one.reservation.envelope.id for one in result.stale)
        followed.extend((one.envelope.ties.batch, one.envelope.name) for one in result.settled.followed)
        settlements = [settlement_for(reservation) for reservation in result.popped.reservations]
        if not settlements:
            driver.wait(["default", "callbacks"], timeout=0.05, stopping=stop_requested.is_set)
    driver.close()


def settlement_for(reservation):
    if reservation.envelope.body == "fail":
        return Fail(reservation, ErrorRecord("ValueError", "no"), reservation.counters)
    return Ack(reservation)


workers = [threading.Thread(target=work, args=(1 + number % 3,)) for number in range(threads)]
for worker in workers:
    worker.start()
sys.stdin.read()
stop_requested.set()
for worker in workers:
    worker.join()
if engine is not None:
    engine.dispose()
print(json.dumps({"followed": followed, "errors": errors, "stale": stale}))
