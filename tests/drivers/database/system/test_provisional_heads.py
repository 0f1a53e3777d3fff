"""An app transaction cannot know whether a line has room, so the driver corrects the line after the commit."""

from dataclasses import replace

import pytest

from flask_jobs.driver.envelope import Ack, Ties
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.testing.contract.lines import line, pop_all, push_in
from flask_jobs.testing.contract.partitions import run_all
from flask_jobs.testing.contract.support import envelope, id_list, pop_ids, pop_one, push


@pytest.fixture
def driver(open_driver, app_engine):
    driver = open_driver(app_engine=app_engine)
    driver.prepare()
    return driver


@pytest.fixture
def commit(driver, app_engine):
    """A function that pushes each list of jobs in the same app transaction, and commits it."""

    def commit_(*pushes):
        with app_engine.begin() as connection:
            for jobs in pushes:
                driver.push_within(connection, jobs)

    return commit_


def limited(limit, amount):
    return [Push(envelope(ties=Ties(line=line(limit)))) for _ in range(amount)]


def ids_of(pushes):
    return [one.envelope.id for one in pushes]


@pytest.mark.parametrize("together", [False, True], ids=["one by one", "in one push"])
def test_committed_jobs_wait_if_their_line_has_no_room(driver, commit, together):
    earlier, sent = push_in(driver, line(3), 2), limited(3, 5)

    commit(*([sent] if together else [[one] for one in sent]))
    driver.committed(sent)

    assert driver.size("default") == Sizes(ready=3, waiting=4)
    assert id_list(pop_all(driver)) == [*earlier, sent[0].envelope.id]


@pytest.mark.parametrize("ran_early", [1, 3])
def test_no_job_is_lost_or_repeated_if_a_worker_is_faster_than_the_correction(driver, commit, ran_early):
    sent, early = limited(2, 6), []
    commit(sent)
    for _ in range(ran_early):
        early.append(pop_one(driver))
        driver.settle([Ack(early[-1])])

    driver.committed(sent)

    assert sorted(id_list(early) + run_all(driver)) == ids_of(sent)


def test_a_committed_job_with_a_higher_limit_does_not_overtake_waiting_jobs(driver, commit):
    earlier, sent = push_in(driver, line(1), 2), limited(2, 1)

    commit(sent)
    driver.committed(sent)

    assert driver.size("default") == Sizes(ready=1, waiting=2)
    assert run_all(driver) == [*earlier, *ids_of(sent)]


def test_a_duplicate_does_not_move_the_stored_job_into_a_line(driver, commit):
    (head,), (plain,) = push_in(driver, line(1), 1), push(driver)
    duplicates = [Push(envelope(id_=plain, ties=Ties(line=line(1))))]

    commit(duplicates)
    driver.committed(duplicates)

    assert pop_ids(driver, amount=2) == [head, plain]


def test_a_duplicate_leaves_its_room_to_the_next_job(driver, commit):
    plain, (duplicate, following) = push(driver, 3), limited(1, 2)
    sent = [Push(replace(duplicate.envelope, id=plain[0])), following]

    commit(sent)
    driver.committed(sent)

    assert pop_ids(driver, amount=4) == [*plain, following.envelope.id]
