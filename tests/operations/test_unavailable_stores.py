"""An action on a job id does not depend on the stores that the caller has not named."""

import uuid

import pytest

from flask_jobs import ConnectionLost
from tests.support.servers import redis_server


@pytest.mark.parametrize("action", ["cancel", "stop", "retry", "run_now"])
def test_a_stores_error_is_raised_only_if_the_job_is_known_to_be_there(open_shop, tmp_path, caplog, action):
    with redis_server(tmp_path, "--save", "") as server:
        shop = open_shop(JOBS_CONNECTIONS={"redis": {"url": server.url}})
        task = shop.jobs.task("thumbnail", connection="redis")(lambda: None)
        with shop.context():
            dispatched = shop.jobs.dispatch(task())
            info = shop.jobs.find_job(dispatched)
    act = getattr(shop.jobs, action)

    with shop.context():
        assert not act(str(uuid.uuid4()))
        assert "on connection redis: " in caplog.text
        for job, connection in [(dispatched, None), (info, None), (info.id, "redis")]:
            with pytest.raises(ConnectionLost):
                act(job, connection=connection)


def test_the_default_stores_error_is_raised_unless_another_store_has_the_job(open_shop, tmp_path):
    with redis_server(tmp_path, "--save", "") as server:
        shop = open_shop(JOBS_DEFAULT="redis", JOBS_CONNECTIONS={"redis": {"url": server.url}})
    task = shop.jobs.task("thumbnail", connection="database")(lambda: None)

    with shop.context():
        assert shop.jobs.cancel(shop.jobs.dispatch(task()).id)
        with pytest.raises(ConnectionLost):
            shop.jobs.cancel(str(uuid.uuid4()))
