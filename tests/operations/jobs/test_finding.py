"""Finding jobs by row and acting on them, as the recipes of the manual do."""

import pickle
import uuid

import pytest
import sqlalchemy as sa
from flask import g
from sqlalchemy.orm import DeclarativeBase

from flask_jobs import InvalidArgument
from tests.support.apps import Note, Ship
from tests.support.stores import QUEUED, add, command, drain, on, warnings_in


@pytest.fixture
def order(shop):
    order = add(shop, "new")
    shop.session.commit()
    return order


def ids(found):
    return [job.id for job in found]


@on(*QUEUED)
def test_the_result_is_false_without_jobs_and_testing_it_consumes_none(jobs, order):
    assert not jobs.find_jobs(order)
    first, second = jobs.dispatch(Ship(order)), jobs.dispatch(Ship(order))
    found = jobs.find_jobs(order)

    assert not jobs.find_jobs(order, state="failed")
    assert (bool(found), bool(found), next(found).id, ids(found)) == (True, True, second.id, [first.id])


@on(*QUEUED)
@pytest.mark.parametrize("count", [1, pytest.param(1_005, marks=pytest.mark.ci)])
def test_jobs_dispatched_after_the_call_are_not_found(jobs, order, travel, count):
    old = jobs.dispatch_many(Ship(order) for _ in range(count))
    found = jobs.find_jobs(order, state="waiting")
    travel(1)
    jobs.dispatch(Ship(order))
    jobs.dispatch(Ship(order), id=uuid.UUID(int=7))

    assert sorted(ids(found)) == ids(old)


@on(*QUEUED)
def test_an_outcome_finds_the_successes_that_the_state_done_warns_about(jobs, order, caplog):
    remind = jobs.task(f"remind-{uuid.uuid4()}")(lambda order: None)
    succeeded, cancelled = jobs.dispatch(remind(order)), jobs.dispatch(remind(order))
    jobs.cancel(cancelled)
    drain(jobs)

    assert ids(jobs.find_jobs(order, outcome="succeeded")) == [succeeded.id]
    assert ids(jobs.find_jobs(order, outcome="cancelled")) == [cancelled.id]
    assert warnings_in(caplog) == []
    assert not jobs.find_jobs(order, state="done")
    assert 'outcome="succeeded"' in warnings_in(caplog)[0]


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"state": "succeeded"}, "outcome='succeeded'"),
        ({"scope": {"tenat": 1}}, "names are: tenant"),
        ({"outcome": "done"}, "one of succeeded"),
        ({"scope": "acme"}, "or a dict"),
        ({"scope": {"tenant": object()}}, "text or number"),
    ],
)
def test_a_wrong_filter_is_rejected_at_the_call(jobs, order, options, advice):
    jobs.carry("tenant", lambda: None, print, scope=True)

    with pytest.raises(InvalidArgument, match=advice):
        jobs.find_jobs(order, **options)


@on(*QUEUED)
def test_a_search_without_a_tenant_warns_only_if_it_leaves_out_jobs(jobs, order, caplog):
    jobs.carry("tenant", lambda: g.get("tenant"), print, scope=True)
    sent = {}
    for tenant in (7, 8, None):
        g.tenant = tenant
        sent[tenant] = jobs.dispatch(Ship(order)).id

    assert ids(jobs.find_jobs(order, scope={"tenant": 7})) == [sent[7]]
    assert ids(jobs.find_jobs(order, scope="all")) == [sent[None], sent[8], sent[7]]
    assert ids(jobs.find_jobs(order, scope={})) == [sent[None]]
    assert not jobs.find_jobs(order, state="failed")
    assert warnings_in(caplog) == []
    assert ids(jobs.find_jobs(order)) == [sent[None]]
    assert "scope={'tenant': ...}" in warnings_in(caplog)[0]


@pytest.mark.parametrize(
    ("registered", "refer"),
    [("mail", lambda job: job.id), (None, lambda job: job), (None, lambda job: pickle.loads(pickle.dumps(job)))],
    ids=["id", "info", "pickled info"],
)
def test_actions_reach_a_job_on_another_connection(open_shop, tmp_path, registered, refer):
    shop = open_shop(JOBS_CONNECTIONS={"mail": {"driver": "database", "url": f"sqlite:///{tmp_path}/mail.db"}})
    jobs = shop.jobs
    remind = jobs.task("remind", connection=registered, max_attempts=1, tags=["due"])(lambda: 1 / 0)

    def find():
        return next(jobs.find_jobs(tag="due", connection="mail"))

    with shop.context():
        jobs.dispatch(remind(), connection="mail", delay=600)
        assert jobs.run_now(refer(find()))
        jobs.work_one(connection="mail")
        assert jobs.retry(refer(find())) == find().id
        assert jobs.cancel(refer(find()))
        assert find().outcome == "cancelled"
        assert not jobs.cancel(uuid.uuid4())


@on(*QUEUED)
@pytest.mark.parametrize("workflow", ["chain", "batch"])
def test_a_callback_that_never_ran_has_its_name(jobs, order, workflow):
    alarm = jobs.task("alarm")(lambda order: None)
    sent = getattr(jobs, workflow)([Note("one"), Note("two")], catch=alarm(order))
    drain(jobs)

    (found,) = jobs.find_jobs(order, of=alarm)
    assert (found.name, found.outcome, getattr(found, workflow)) == (
        "alarm",
        "skipped",
        getattr(sent, "chain", None) or sent.id,
    )


@pytest.mark.parametrize("setting", ["raise", "discard"])
def test_only_a_job_that_lacks_its_commit_is_recorded_as_discarded(open_shop, setting):
    shop = open_shop(JOBS_ON_MISSING_COMMIT=setting, PROPAGATE_EXCEPTIONS=False)
    mail = shop.jobs.task("mail", tags=lambda ending: [ending])(lambda ending: None)

    @shop.app.post("/end/<ending>")
    def view(ending):
        add(shop, "new")
        shop.session.flush()
        sent = shop.jobs.dispatch(mail(ending))
        if ending == "rollback":
            shop.session.rollback()
        elif ending == "cancel":
            shop.jobs.cancel(sent)
        return "", 400 if ending == "error" else 202

    expected = {"forgotten": ["discarded"], "rollback": [], "cancel": [], "error": []}
    with shop.context():
        shop.driver().prepare()
    for ending in expected:
        shop.app.test_client().post(f"/end/{ending}")

    with shop.context():
        assert {ending: [job.outcome for job in shop.jobs.find_jobs(tag=ending)] for ending in expected} == expected


class Base(DeclarativeBase):
    pass


class Link(Base):
    __tablename__ = "links"
    code = sa.Column(sa.String(9), primary_key=True)
    kind = sa.Column(sa.String(9))
    __mapper_args__ = {"polymorphic_on": kind, "polymorphic_identity": "link"}  # noqa: RUF012


class Invitation(Link):
    __mapper_args__ = {"polymorphic_identity": "invite"}  # noqa: RUF012


@pytest.fixture
def ran(shop, jobs):
    """Delays a job for each of three similar rows, and collects the keys of those that run."""
    ran = []
    jobs.model("link")(Link)
    jobs.model("invitation")(Invitation)
    expire = jobs.task("link:expire", display_name=lambda row: f"Expire link:{row.code}")(
        lambda row: ran.append(row.code)
    )
    Base.metadata.create_all(shop.engine)
    shop.session.add_all(rows := [Invitation(code="aB3"), Link(code="ab3"), Link(code="aB31")])
    shop.session.commit()
    jobs.dispatch_many(map(expire, rows), delay=600)
    return ran


@pytest.mark.parametrize("term", ["link:aB3", "link#aB3", "row:link:aB3", "[row:invitation:aB3]", "Invitation:aB3"])
def test_every_spelling_of_a_row_selects_exactly_that_row(shop, jobs, ran, term):
    command(shop, "run-now", "--all", "--search", term)
    drain(jobs)

    assert ran == ["aB3"]


def test_a_job_name_that_looks_like_a_row_is_still_text(shop, jobs, ran):
    command(shop, "run-now", "--all", "--search", "link:exp")
    drain(jobs)

    assert len(ran) == 3


def test_a_base_model_finds_the_rows_of_its_subclasses_but_not_the_reverse(shop, jobs, ran):
    (found,) = jobs.find_jobs("link:aB3")

    assert found.id in command(shop, "list", "--row", "link#aB3")
    assert found.id in command(shop, "list", "--row", "[row:link:aB3]")
    assert "link:expire" in command(shop, "show", f"[job:{found.id}]")
    assert not jobs.find_jobs("invitation:ab3")
